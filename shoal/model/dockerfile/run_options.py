"""Parses BuildKit's RUN options: `--mount`, `--network` and `--security`. Pure.

`agent.build.builder.run_mounts` creates the mounts. Classic clients cannot use these options,
so `agent.build.builder.stage_builder` rejects them there.
"""

import contextlib
import csv
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Literal, get_args

import msgspec

from shoal.model.dockerfile.instructions import Instruction
from shoal.model.dockerfile.stages import WrongInstruction
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.numbers import parse_bool, parse_integer_in_range
from shoal.model.formats.units import parse_size

MountType = Literal["bind", "cache", "secret", "ssh", "tmpfs"]
Sharing = Literal["shared", "private", "locked"]

_MOUNT = "--mount"
_MAX_MOUNTS = 100
_MAX_ID = (1 << 32) - 1
_MODE = re.compile(r"0{0,4}[0-7]{1,4}", re.ASCII)
_NETWORKS = ("default", "none", "host")
_SECRETS = "/run/secrets"
_KEYS = {
    **{name: name for name in ("type", "from", "source", "target", "id", "sharing", "size")},
    **{name: name for name in ("mode", "uid", "gid", "required", "env", "readonly")},
    "src": "source",
    "dst": "target",
    "destination": "target",
    "ro": "readonly",
    "rw": "readwrite",
    "readwrite": "readwrite",
}
_OWNER = frozenset({"mode", "uid", "gid"})
_KEYS_OF_TYPE: Mapping[str, frozenset[str]] = {
    "bind": frozenset({"from", "source", "target"}),
    "cache": frozenset({"id", "sharing", "from", "source", "target"}) | _OWNER,
    "secret": frozenset({"id", "source", "target", "env", "required"}) | _OWNER,
    "ssh": frozenset({"id", "target", "required"}) | _OWNER,
    "tmpfs": frozenset({"target", "size"}),
}
_NEED_TARGET = frozenset({"bind", "cache", "tmpfs"})
_FLAGS_WITHOUT_VALUE = {"readonly": "true", "readwrite": "true", "required": "true"}


class RunMount(msgspec.Struct, frozen=True, kw_only=True):
    """One `--mount`.

    Attributes:
        target: as written; relative to the working directory. Empty if a secret is only a
            variable, or for the default SSH agent socket path.
        origin: the value of `from`: a stage or an image; empty for the build context.
        source: path in `origin`; empty for its root.
        id: of the cache, the secret or the SSH agent.
        env: the variable that gets a secret's value.
        size: the size limit of a tmpfs in bytes; 0 for the default.
    """

    type: MountType = "bind"
    target: str = ""
    origin: str = ""
    source: str = ""
    id: str = ""
    sharing: Sharing = "shared"
    read_only: bool = True
    required: bool = False
    env: str = ""
    size: int = 0
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None


class RunOptions(msgspec.Struct, frozen=True, kw_only=True):
    """All options of one RUN.

    Attributes:
        network: `none` or `host`; empty for the build's network.
        written: the options as recorded in the build cache key and the image history.
    """

    mounts: tuple[RunMount, ...] = ()
    network: str = ""
    written: tuple[str, ...] = ()


def parse_run_options(instruction: Instruction, expand: Callable[[str], str]) -> RunOptions:
    """Return the options of a RUN. `expand` replaces the variables in a value.

    Raises:
        InvalidArgument: an option is unknown, or its value is invalid.
        Unimplemented: the option exists in BuildKit but not here.
    """
    mounts: list[RunMount] = []
    written: list[str] = []
    networks: list[str] = []
    for flag in instruction.written_flags:
        name, equals, value = flag[2:].partition("=")
        if name not in ("mount", "network", "security", "device"):
            raise InvalidArgument(f"unknown flag: --{name}")
        if not equals or not value:
            raise InvalidArgument(f"missing a value on flag: --{name}")
        if name == "mount":
            fields = _fields(value, expand)
            mounts.append(_mount(fields))
            written.append(f"--mount={','.join('='.join(pair) for pair in fields.items())}")
        elif name == "network":
            networks.append(value)
        else:
            _check_sandbox(name, value)
    if len(mounts) > _MAX_MOUNTS:
        raise InvalidArgument(f"a RUN can have {_MAX_MOUNTS} mounts at most")
    network = _network(networks)
    written += [f"--network={network}"] * bool(network)
    return RunOptions(mounts=tuple(mounts), network=network, written=tuple(written))


def check_run_options(instructions: Sequence[Instruction]) -> None:
    """Refuse invalid options of any RUN before the build starts.

    Options with variables are checked when their step starts, once their values are known.
    """
    for instruction in instructions:
        if instruction.name != "RUN" or any("$" in flag for flag in instruction.written_flags):
            continue
        try:
            parse_run_options(instruction, lambda text: text)
        except (InvalidArgument, Unimplemented) as error:
            sentence = f"dockerfile parse error on line {instruction.number}: {error}"
            raise WrongInstruction(sentence, instruction) from error


def mount_fields(instruction: Instruction) -> Iterator[Mapping[str, str]]:
    """Yield the fields of each `--mount` of a RUN, with variables unexpanded.

    Invalid mounts are skipped: the step itself reports their errors.
    """
    for flag in instruction.written_flags:
        name, _, value = flag.partition("=")
        if name == _MOUNT:
            with contextlib.suppress(InvalidArgument):
                yield _fields(value, lambda text: text)


def _network(values: Sequence[str]) -> str:
    if len(values) > 1:
        raise InvalidArgument("duplicate flag specified: --network")
    value = values[0] if values else "default"
    if value not in _NETWORKS:
        raise InvalidArgument(f'invalid network mode "{value}": use {_one_of(_NETWORKS)}')
    return "" if value == "default" else value


def _check_sandbox(name: str, value: str) -> None:
    """Accept only `--security=sandbox`, which is how all commands run."""
    if name == "device":
        raise Unimplemented(f"RUN --device={value} is not supported: builds have no devices")
    if value == "insecure":
        raise Unimplemented(
            "RUN --security=insecure is not supported: commands of a build always run confined"
        )
    if value != "sandbox":
        raise InvalidArgument(f'security "{value}" is not valid: use sandbox')


def _fields(text: str, expand: Callable[[str], str]) -> dict[str, str]:
    """Split `type=cache,target=/x` into fields, resolving key aliases."""
    try:
        [row] = csv.reader([text], strict=True)
    except (csv.Error, ValueError) as error:
        raise InvalidArgument(f"invalid mount {text!r}: {error}") from error
    found: dict[str, str] = {}
    for field in row:
        written, equals, value = field.partition("=")
        key = _KEYS.get(written.strip().lower(), "")
        if not key:
            raise InvalidArgument(f"unexpected key '{written}' in '{field}' of --mount")
        if not equals and key not in _FLAGS_WITHOUT_VALUE:
            raise InvalidArgument(f"invalid field '{field}' must be a key=value pair")
        if key == "from" and "$" in value[:-1]:
            raise InvalidArgument(
                "'from' doesn't support variable expansion, define alias stage instead"
            )
        found[key] = expand(value) if equals else _FLAGS_WITHOUT_VALUE[key]
    return found


def _mount(fields: Mapping[str, str]) -> RunMount:
    kind = fields.get("type", "bind").lower()
    if kind not in get_args(MountType):
        raise InvalidArgument(
            f'unsupported mount type "{kind}": use {_one_of(get_args(MountType))}'
        )
    for key in fields:
        if key not in _KEYS_OF_TYPE[kind] | {"type", "readonly", "readwrite"}:
            raise InvalidArgument(f"unexpected key '{key}' for mount type '{kind}'")
    if kind in _NEED_TARGET and not fields.get("target"):
        raise InvalidArgument(f"a mount of type {kind} needs a target")
    identity, target = _identity_and_target(kind, fields)
    sharing = fields.get("sharing", "shared").lower()
    if sharing not in get_args(Sharing):
        raise InvalidArgument(
            f'unsupported sharing value "{sharing}": use {_one_of(get_args(Sharing))}'
        )
    return RunMount(
        type=kind,  # type: ignore[arg-type]
        target=target,
        origin=fields.get("from", ""),
        source="" if kind == "secret" else _inside(fields.get("source", "")),
        id=identity,
        sharing=sharing,  # type: ignore[arg-type]
        read_only=_is_read_only(kind, fields),
        required=_boolean(fields, "required", default=False),
        env=_variable(fields),
        size=_size(fields.get("size", "0")),
        mode=_mode(fields),
        uid=_number(fields, "uid"),
        gid=_number(fields, "gid"),
    )


def _inside(path: str) -> str:
    """Normalize a path so that it cannot escape its root."""
    return posixpath.normpath(f"/{path}").lstrip("/")


def _identity_and_target(kind: str, fields: Mapping[str, str]) -> tuple[str, str]:
    """Return the mount's ID and target; either may be derived from the other."""
    identity, target = fields.get("id", ""), fields.get("target", "")
    if kind == "cache":
        if fields.get("source") and not fields.get("from"):
            raise InvalidArgument("a cache mount with a source needs a from")
        return identity or posixpath.normpath(target), target
    if kind == "ssh":
        return identity or "default", target
    if kind != "secret":
        return "", target
    if identity and fields.get("source"):
        raise InvalidArgument("a secret mount can have a source or an id, not both")
    identity = identity or fields.get("source", "") or posixpath.basename(target)
    if not identity:
        raise InvalidArgument("a secret mount needs an id or a target")
    if not target and "env" not in fields:
        target = f"{_SECRETS}/{posixpath.basename(identity)}"
    return identity, target


def _variable(fields: Mapping[str, str]) -> str:
    name = fields.get("env", "")
    if ("env" in fields and not name) or "=" in name or "\0" in name:
        raise InvalidArgument(f"invalid value for env: {name!r} is not a variable name")
    return name


def _is_read_only(kind: str, fields: Mapping[str, str]) -> bool:
    default = kind not in ("cache", "tmpfs")
    read_only = _boolean(fields, "readonly", default=default)
    if "readwrite" in fields:
        read_only = not _boolean(fields, "readwrite", default=True)
    if not read_only and kind in ("secret", "ssh"):
        raise InvalidArgument(f"a mount of type {kind} cannot be writable")
    return read_only


def _boolean(fields: Mapping[str, str], key: str, *, default: bool) -> bool:
    if key not in fields:
        return default
    value = parse_bool(fields[key])
    if value is None:
        raise InvalidArgument(f"invalid value for {key}: {fields[key]!r} is not true or false")
    return value


def _number(fields: Mapping[str, str], key: str) -> int | None:
    if key not in fields:
        return None
    value = parse_integer_in_range(fields[key], 0, _MAX_ID)
    if value is None:
        raise InvalidArgument(f"invalid value {fields[key]!r} for {key}: it must be a number")
    return value


def _mode(fields: Mapping[str, str]) -> int | None:
    text = fields.get("mode")
    if text is None:
        return None
    if not _MODE.fullmatch(text):
        raise InvalidArgument(f"invalid value {text!r} for mode: it must be octal, as 0755")
    return int(text, 8)


def _size(text: str) -> int:
    try:
        return parse_size(text)
    except ValueError as error:
        raise InvalidArgument(f"invalid value for size: {error}") from error


def _one_of(names: Sequence[str]) -> str:
    return f"{', '.join(names[:-1])} or {names[-1]}"
