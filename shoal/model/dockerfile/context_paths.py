"""Finds the build context paths that a Dockerfile reads, to upload only those. Pure."""

import posixpath
import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from shoal.model.dockerfile.instructions import Instruction
from shoal.model.dockerfile.run_options import mount_fields
from shoal.model.dockerfile.stage_references import references
from shoal.model.dockerfile.stages import Stage
from shoal.model.formats.numbers import parse_integer

_MAX_PATHS = 100
_URLS = ("http://", "https://", "git://", "git@", "ssh://")
_PATTERN = re.compile(r"[*?\[\\]")
_WITHOUT_CONTEXT = ("cache", "secret", "ssh", "tmpfs")
_BEFORE_WILDCARD = re.compile(r"(?:[^/*?\[]*(?:/+|$))*")


def context_paths(stages: Sequence[Stage], target: int) -> frozenset[str] | None:
    """Return the absolute context paths that a stage and its dependencies read.

    The paths may be glob patterns. Returns None if all of the context may be read, as with
    variables in paths or a mount of the whole context.
    """
    found: set[str] = set()
    for number in needed_stages(stages, target):
        for instruction in stages[number].steps:
            for path in _paths(instruction):
                if "$" in path:
                    return None
                found.add(absolute(path))
    return None if "/" in found or len(found) > _MAX_PATHS else frozenset(found)


def source_paths(instruction: Instruction) -> Iterator[str]:
    """Yield the paths that contain the sources of a COPY or ADD, except URLs.

    The paths may be glob patterns, but without `**` or escapes, which clients do not support.
    """
    for path in instruction.words[:-1]:
        if "\\" in path:
            yield "/"
        elif "parents" in instruction.flags:
            directory = _BEFORE_WILDCARD.match(path)
            yield directory[0] if directory is not None else "/"
        elif not path.startswith(_URLS):
            yield path


def absolute(path: str) -> str:
    """Normalize a context path to its absolute form."""
    return posixpath.normpath("/" + path.lstrip("/"))


def needed_stages(stages: Sequence[Stage], target: int) -> set[int]:
    """Return a stage and all stages that it may depend on."""
    needed: set[int] = set()
    numbers: defaultdict[str, list[int]] = defaultdict(list)
    for number, stage in enumerate(stages):
        numbers[stage.name].append(number)
    waiting, all_before = [target] if stages else [], 0
    while waiting:
        number = waiting.pop()
        if number in needed:
            continue
        needed.add(number)
        stage = stages[number]
        if "$" in stage.image:  # it may expand to any earlier stage
            waiting += range(all_before, number)
            all_before = max(all_before, number)
        names = [name.lower() for step in stage.steps for name in references(step)]
        others = [numbers[n][-1] if n and n in numbers else parse_integer(n) for n in names]
        bases = numbers.get(stage.image.lower(), ())
        others += bases[: bisect_left(bases, number)][-1:]
        waiting += [other for other in others if other is not None and other < len(stages)]
    return needed


def _paths(instruction: Instruction) -> Iterator[str]:
    if instruction.name == "RUN":
        yield from filter(None, map(_mounted_path, mount_fields(instruction)))
    elif instruction.name in {"COPY", "ADD"} and "from" not in instruction.flags:
        yield from source_paths(instruction)


def _mounted_path(fields: Mapping[str, str]) -> str | None:
    """Return the context path that a mount exposes, if any."""
    if "from" in fields or fields.get("type", "bind").lower() in _WITHOUT_CONTEXT:
        return None
    path = fields.get("source") or "/"
    return "/" if _PATTERN.search(path) else path  # clients would treat it as a pattern
