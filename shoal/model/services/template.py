"""Expands placeholders in service specs: the Go template subset that Swarm documents. Pure.

Fields are `.Service.{ID,Name,Labels}`, `.Node.{ID,Hostname,Platform.{Architecture,OS}}` and
`.Task.{ID,Name,Slot}`; a label is `index .Service.Labels "key"` or `.Service.Labels.key`; the
only function is `join`. Placeholders may be in values of variables, hostname, mount sources and
targets, volume labels and volume driver options. An unknown field is an error, and so is
`.Service.Labels.key` without that label; `index` gives an empty text then, as in Go.
"""

import re
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import override

import msgspec
from msgspec import field

from shoal.model.container import DriverConfig, Mount, VolumeOptions
from shoal.model.errors import InvalidArgument
from shoal.model.spec.task import ContainerSpec


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """The values of a task's placeholders."""

    service_id: str = "service-id"
    service_name: str = "service"
    service_labels: Mapping[str, str] = field(default_factory=dict)
    node_id: str = "node-id"
    node_hostname: str = "node"
    node_architecture: str = "x86_64"
    node_os: str = "linux"
    task_id: str = "task-id"
    task_name: str = "task"
    task_slot: str = "1"


_LITERAL = r'\s*+(?:"[^"]*+"|`[^`]*+`)\s*+'  # may contain braces, which is how they are escaped
_ACTION = re.compile(rf"\{{\{{-?({_LITERAL}|.*?)-?\}}\}}", re.DOTALL)
_WORD = re.compile(r'"((?:[^"\\]|\\.)*)"|`([^`]*)`|(\S+)')
_ESCAPE = re.compile(r'\\([nrt"\\])')
_ESCAPED = {"n": "\n", "r": "\r", "t": "\t"}
_SPACE = " \t\r\n"
_FIELDS = {
    ".Service.ID": "service_id",
    ".Service.Name": "service_name",
    ".Node.ID": "node_id",
    ".Node.Hostname": "node_hostname",
    ".Node.Platform.Architecture": "node_architecture",
    ".Node.Platform.OS": "node_os",
    ".Task.ID": "task_id",
    ".Task.Name": "task_name",
    ".Task.Slot": "task_slot",
}
_LABEL = ".Service.Labels"
_MAX_SHOWN = 80
_MAX_EXPANDED = 8 << 20


PAYLOAD_FUNCTIONS = ("secret", "config", "env")
Functions = Mapping[str, Callable[[str], str]]
"""Functions with one quoted argument, by name, such as `secret "target"` in configs."""


def expand(text: str, context: Context, functions: Functions = MappingProxyType({})) -> str:
    """Return the text with its placeholders replaced.

    >>> expand("{{.Service.Name}}-{{.Task.Slot}}", Context(service_name="web", task_slot="3"))
    'web-3'
    """
    if "{{" not in text:
        return text
    if text.rfind("{{") > text.rfind("}}"):  # checked first, or the search takes quadratic time
        raise _template_error(text, "{{ without }}")
    pieces: list[str] = []
    values: dict[str, str] = {}
    length, end, trims_next = 0, 0, False
    for found in _ACTION.finditer(text):
        before = text[end : found.start()]
        before = before.lstrip(_SPACE) if trims_next else before
        if (value := values.get(found[1])) is None:
            value = values[found[1]] = _expand_action(
                found[1].strip(), text, context, functions
            )
        length += len(value)
        _check_length(length, text)
        pieces += before.rstrip(_SPACE) if found[0].startswith("{{-") else before, value
        end, trims_next = found.end(), found[0].endswith("-}}")
    return "".join((*pieces, text[end:].lstrip(_SPACE) if trims_next else text[end:]))


def as_literal(text: str) -> str:
    """Return a template that expands to the text itself."""
    return text.replace("{{", '{{"{{"}}')


def _check_length(length: int, text: str) -> None:
    """Limit the result size: a short template can repeat a long label many times."""
    if length > _MAX_EXPANDED:
        raise _template_error(text, f"its result has more than {_MAX_EXPANDED >> 20} MiB")


def _expand_action(action: str, text: str, context: Context, functions: Functions) -> str:
    words: list[tuple[str, bool]] = []  # each word, and whether it is a literal
    for found in _WORD.finditer(action):
        quoted, raw, name = found.groups()
        literal = raw or _ESCAPE.sub(lambda one: _ESCAPED.get(one[1], one[1]), quoted or "")
        words.append((name, False) if name is not None else (literal, True))
    match [word for word, _ in words]:
        case [only]:
            return only if words[0][1] else _field(only, text, context)
        case [name, word] if name in functions and not words[0][1] and words[1][1]:
            return functions[name](word)
        case ["index", ".Service.Labels", key] if words[2][1]:
            return context.service_labels.get(key, "")
        case ["index", ".Service.Labels", key]:
            return _label(key, text, context)
        case ["join", _, _, *_]:
            parts = [w if literal else _field(w, text, context) for w, literal in words[1:]]
            _check_length(sum(len(parts[0]) + len(part) for part in parts[1:]), text)
            return parts[0].join(parts[1:])
        case _:
            raise _template_error(text, f"{{{{{action}}}}} is not understood")


def _field(name: str, text: str, context: Context) -> str:
    if name in _FIELDS:
        value: str = getattr(context, _FIELDS[name])
        return value
    if name.startswith(_LABEL + "."):
        return _label(name.removeprefix(_LABEL + "."), text, context)
    raise _template_error(text, f"{name} is not one of {', '.join(_FIELDS)}, {_LABEL}")


def _label(key: str, text: str, context: Context) -> str:
    if key not in context.service_labels:
        raise _template_error(text, f"the service has no label {key}")
    return context.service_labels[key]


def _template_error(text: str, reason: str) -> InvalidArgument:
    shown = text if len(text) <= _MAX_SHOWN else text[:_MAX_SHOWN] + "..."
    return InvalidArgument(f"invalid template {shown!r}: {reason}")


class _AnyLabel(dict[str, str]):
    """Placeholder labels for validating templates: every label exists and is empty."""

    @override
    def __contains__(self, key: object) -> bool:
        return True

    def __missing__(self, key: str) -> str:
        return ""


def check_payload_template(text: str) -> None:
    """Reject a secret or config whose template is invalid for any service."""
    functions = dict.fromkeys(PAYLOAD_FUNCTIONS, lambda _: "")
    expand(text, Context(service_labels=_AnyLabel()), functions)


def expand_container(spec: ContainerSpec, context: Context) -> ContainerSpec:
    """Return a container spec with all its placeholders replaced."""
    length = 0

    def expanded(text: str) -> str:
        nonlocal length
        result = expand(text, context)
        length += len(result) - len(text)
        _check_length(length, text)
        return result

    env = spec.env
    if "{{" in "".join(env):  # otherwise all tasks share one tuple
        env = tuple([_expand_env(entry, expanded) if "{{" in entry else entry for entry in env])
    return msgspec.structs.replace(
        spec,
        hostname=expanded(spec.hostname),
        env=env,
        mounts=tuple(_expand_mount(mount, expanded) for mount in spec.mounts),
    )


def _expand_env(entry: str, expanded: Callable[[str], str]) -> str:
    name, equals, value = entry.partition("=")
    return name + equals + expanded(value)


def _expand_mount(mount: Mount, expanded: Callable[[str], str]) -> Mount:
    return msgspec.structs.replace(
        mount,
        source=expanded(mount.source),
        target=expanded(mount.target),
        volume_options=_expand_volume(mount.volume_options, expanded),
    )


def _expand_volume(
    options: VolumeOptions | None, expanded: Callable[[str], str]
) -> VolumeOptions | None:
    if options is None:
        return None
    driver = options.driver_config
    return msgspec.structs.replace(
        options,
        labels={key: expanded(value) for key, value in options.labels.items()},
        driver_config=DriverConfig(
            name=driver.name,
            options={key: expanded(value) for key, value in driver.options.items()},
        )
        if driver is not None
        else None,
    )


def is_per_task(template: str) -> bool:
    """Whether a template gives another text for each task, even in the same slot."""
    return "{{" in template and (".Task.ID" in template or ".Task.Name" in template)
