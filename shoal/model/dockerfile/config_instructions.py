"""Applies Dockerfile instructions to an image's configuration. Pure.

Builds use it, and so does `docker commit --change`. RUN, ADD and COPY change files only and are
not handled here, nor is the directory that WORKDIR creates.
"""

import json
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from shoal.model.container import ContainerConfig, HealthConfig
from shoal.model.dockerfile.expansion_limit import Expander
from shoal.model.dockerfile.heredocs import Heredoc
from shoal.model.dockerfile.instructions import Instruction, Pair
from shoal.model.errors import InvalidArgument
from shoal.model.formats import signals
from shoal.model.formats.numbers import parse_integer
from shoal.model.formats.units import parse_duration

DEFAULT_SHELL = ("/bin/sh", "-c")
DEFAULT_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PORT = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(\w+))?", re.ASCII)
_PROTOCOLS = ("tcp", "udp", "sctp")
_MAX_PORT = 65535
_MILLISECOND = 1_000_000
_EXPANDABLE = ("ADD", "ARG", "COPY", "ENV", "LABEL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR")
_EXPANDABLE_FLAGS = ("chown", "chmod", "checksum")


class StageState(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a stage after the instructions so far.

    Attributes:
        author: of the image, from MAINTAINER.
        is_cmd_set: this stage sets its own CMD.
        history_text: the last instruction as the image history shows it.
    """

    config: ContainerConfig
    author: str = ""
    is_cmd_set: bool = False
    history_text: str = ""


def shell_of(config: ContainerConfig) -> tuple[str, ...]:
    """Return the shell that runs a command which is not a JSON array."""
    return config.shell or DEFAULT_SHELL


def variables_of(config: ContainerConfig) -> dict[str, str]:
    """Return the environment as a mapping from name to value."""
    pairs = (entry.partition("=") for entry in config.env or ())
    return {name: value for name, _, value in pairs}


def expand_variables(
    instruction: Instruction, variables: Mapping[str, str], escape: str, expander: Expander
) -> Instruction:
    """Return the instruction with its variables replaced, if it allows variables."""
    if instruction.name == "EXPOSE":  # only here may a variable's value be several words
        found = [
            w for p in instruction.words for w in expander.expand_words(p, variables, escape)
        ]
        return replace(instruction, words=tuple(found))
    if instruction.name not in _EXPANDABLE or instruction.is_literal:
        return instruction

    def expand(text: str) -> str:
        return expander.expand(text, variables, escape)

    return replace(
        instruction,
        words=tuple(expand(word) for word in instruction.words),
        pairs=tuple(
            Pair(expand(pair.name), None if pair.value is None else expand(pair.value))
            for pair in instruction.pairs
        ),
        flags={
            name: expand(value) if name in _EXPANDABLE_FLAGS else value
            for name, value in instruction.flags.items()
        },
        documents=tuple(
            _expand_document(document, variables, expander)
            for document in instruction.documents
        ),
    )


def _expand_document(
    document: Heredoc, variables: Mapping[str, str], expander: Expander
) -> Heredoc:
    if document.is_quoted:
        return document
    content = expander.expand_document(document.content, variables)
    return Heredoc(name=document.name, is_quoted=True, written=content)


def apply_instruction(state: StageState, instruction: Instruction) -> StageState:
    """Return the state after an expanded instruction; InvalidArgument for an invalid value."""
    return _HANDLERS[instruction.name](state, instruction)


def command_line(config: ContainerConfig, instruction: Instruction) -> tuple[str, ...]:
    """Return the argv: exec form unchanged, or shell form wrapped in the shell."""
    if instruction.is_list or not instruction.words:
        return instruction.words
    return (*shell_of(config), *instruction.words)


def set_environment(config: ContainerConfig, pairs: Iterable[Pair]) -> ContainerConfig:
    """Set variables. An existing one keeps its position."""
    entries = {entry.partition("=")[0]: entry for entry in config.env or ()}
    entries |= {pair.name: f"{pair.name}={pair.value or ''}" for pair in pairs}
    return replace(config, env=tuple(entries.values()))


def resolve_path(directory: str, wanted: str) -> str:
    """Return the absolute path; a relative one is resolved against a directory."""
    full = posixpath.normpath(posixpath.join("/", directory, wanted))
    return "/" + full.lstrip("/")


def working_directory(config: ContainerConfig, wanted: str) -> str:
    """Return the absolute path; a relative one is resolved against the current WORKDIR."""
    if not wanted:
        raise InvalidArgument("WORKDIR names no directory: its argument is empty")
    return resolve_path(config.working_dir, wanted)


def _environment(state: StageState, instruction: Instruction) -> StageState:
    return _updated(state, instruction, set_environment(state.config, instruction.pairs))


def _label(state: StageState, instruction: Instruction) -> StageState:
    more = {pair.name: pair.value or "" for pair in instruction.pairs}
    return _updated(
        state, instruction, replace(state.config, labels={**state.config.labels, **more})
    )


def _argument(state: StageState, instruction: Instruction) -> StageState:
    return _updated(state, instruction, state.config)


def _command(state: StageState, instruction: Instruction) -> StageState:
    command = command_line(state.config, instruction)
    updated_state = _updated(
        state, instruction, replace(state.config, cmd=command), _format_json_array(command)
    )
    return replace(updated_state, is_cmd_set=state.is_cmd_set or bool(instruction.words))


def _entrypoint(state: StageState, instruction: Instruction) -> StageState:
    """Set ENTRYPOINT. As in Docker, this drops a CMD inherited from the base image."""
    command = command_line(state.config, instruction)
    cmd = state.config.cmd if state.is_cmd_set else None
    config = replace(state.config, entrypoint=command or None, cmd=cmd)
    return _updated(state, instruction, config, _format_json_array(command))


def _expose(state: StageState, instruction: Instruction) -> StageState:
    ports = dict(state.config.exposed_ports)
    for text in instruction.words:
        match = _PORT.fullmatch(text.rpartition(":")[2])  # like Docker, drop a host port
        first = int(match[1]) if match else 0
        last = int(match[2] or first) if match else 0
        protocol = (match[3] or "tcp").lower() if match else ""
        if protocol not in _PROTOCOLS or not 0 < first <= last <= _MAX_PORT:
            raise InvalidArgument(
                f"Invalid containerPort: {text}: it must be port[-port][/tcp|udp|sctp]"
            )
        ports |= {f"{port}/{protocol}": {} for port in range(first, last + 1)}
    return _updated(state, instruction, replace(state.config, exposed_ports=ports))


def _trigger(state: StageState, instruction: Instruction) -> StageState:
    triggers = (*(state.config.on_build or ()), *instruction.words)
    return _updated(state, instruction, replace(state.config, on_build=triggers))


def _user(state: StageState, instruction: Instruction) -> StageState:
    return _updated(state, instruction, replace(state.config, user=instruction.words[0]))


def _volume(state: StageState, instruction: Instruction) -> StageState:
    if not all(instruction.words):
        raise InvalidArgument("VOLUME specified can not be an empty string")
    volumes = {**(state.config.volumes or {}), **{path: {} for path in instruction.words}}
    text = f"[{' '.join(instruction.words)}]"
    return _updated(state, instruction, replace(state.config, volumes=volumes), text)


def _directory(state: StageState, instruction: Instruction) -> StageState:
    path = working_directory(state.config, instruction.words[0])
    return _updated(state, instruction, replace(state.config, working_dir=path), path)


def _stop_signal(state: StageState, instruction: Instruction) -> StageState:
    signals.parse(instruction.words[0])
    return _updated(state, instruction, replace(state.config, stop_signal=instruction.words[0]))


def _shell(state: StageState, instruction: Instruction) -> StageState:
    text = f"[{' '.join(instruction.words)}]"
    return _updated(state, instruction, replace(state.config, shell=instruction.words), text)


def _maintainer(state: StageState, instruction: Instruction) -> StageState:
    return replace(_updated(state, instruction, state.config), author=instruction.words[0])


def _health_check(state: StageState, instruction: Instruction) -> StageState:
    options = {
        name.replace("-", "_"): _parse_option(name, v) for name, v in instruction.flags.items()
    }
    check = HealthConfig(test=instruction.words, **options)
    return _updated(
        state,
        instruction,
        replace(state.config, healthcheck=check),
        _format_json_array(instruction.words),
    )


_HANDLERS: dict[str, Callable[[StageState, Instruction], StageState]] = {
    "ARG": _argument,
    "CMD": _command,
    "ENTRYPOINT": _entrypoint,
    "ENV": _environment,
    "EXPOSE": _expose,
    "HEALTHCHECK": _health_check,
    "LABEL": _label,
    "MAINTAINER": _maintainer,
    "ONBUILD": _trigger,
    "SHELL": _shell,
    "STOPSIGNAL": _stop_signal,
    "USER": _user,
    "VOLUME": _volume,
    "WORKDIR": _directory,
}


def _updated(
    state: StageState, instruction: Instruction, config: ContainerConfig, text: str = ""
) -> StageState:
    arguments = text or " ".join((*instruction.words, *map(str, instruction.pairs)))
    return replace(state, config=config, history_text=f"{instruction.name} {arguments}")


def _format_json_array(line: Sequence[str]) -> str:
    return f"[{' '.join(json.dumps(word, ensure_ascii=False) for word in line)}]"


def _parse_option(option: str, text: str) -> int:
    """Return the value of a HEALTHCHECK option: a count, or a duration in nanoseconds."""
    if option == "retries":
        count = parse_integer(text or "0")
        if count is None or count >= 1 << 31:
            raise InvalidArgument(f"--retries must be a whole number, 0 or more: {text!r}")
        return count
    try:
        nanoseconds = parse_duration(text or "0")
    except ValueError as error:
        raise InvalidArgument(
            f'time: invalid duration "{text}" of --{option}: such as 30s, at most 292 years'
        ) from error
    if 0 < nanoseconds < _MILLISECOND:
        raise InvalidArgument(f'Interval "{option}" cannot be less than 1ms')
    return nanoseconds
