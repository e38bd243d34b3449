"""Divides what a large ADD or COPY writes among several layers. Pure.

A path decides its layer, so a changed file leaves the other layers as they were. From the
lowest up, there are layers for large and hard-linked files, layers for small files and whole
small directories, and one for the large directories that the others share. That one also has
the files directly in the outermost directory, if they are few: commands write their stamps and
logs there, which then repeat no other layer.
"""

import os
import posixpath
import stat
import zlib
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from agent.build.builder.copy_plan import Member
from agent.disk.layer_format import WHITEOUT

_APART, _SMALL = 3, 12
MAX_LAYERS = _APART + _SMALL + 1
_TOP = MAX_LAYERS - 1
_BYTES_PER_WEIGHT = 32 << 10
"""A member weighs 1, and 1 more for each so many bytes."""
_LARGE_COPY = 500
_LARGE_DIRECTORY = 128
_LARGE_FILE_BYTES = 1 << 20
_MAX_SPLIT_IMAGE = 64
_MAX_IMAGE = 120
"""Docker refuses images of more than 125 layers."""


def has_room(layers: int, steps: int) -> bool:
    """Whether an image may get `MAX_LAYERS` more, if `steps` may each add another.

    Half of Docker's limit is left to images that other Dockerfiles build on this one.
    """
    return layers + MAX_LAYERS <= min(_MAX_SPLIT_IMAGE, _MAX_IMAGE - steps)


def is_whiteout(member: Member) -> bool:
    """Whether a member's name would hide files of lower layers."""
    return f"/{WHITEOUT}" in f"/{member.path}"


def split(members: Sequence[Member]) -> list[Sequence[Member]]:
    """Return the members of each layer, lowest first. All lists are sorted by path."""
    weight = len(members) + sum(member.size for member in members) // _BYTES_PER_WEIGHT
    files = [member for member in members if not stat.S_ISDIR(member.mode)]
    if weight < _LARGE_COPY or len(files) < 2 or any(map(is_whiteout, members)):
        return [members]
    weights, linked = _weights(members), {member.link for member in members}
    on_top = {path for path, weight in weights.items() if weight > _LARGE_DIRECTORY}
    outermost = posixpath.commonpath([files[0].path, files[-1].path])
    loose = [file for file in files if file.path.rpartition("/")[0] == outermost]
    if outermost in on_top and sum(map(_weight, loose)) <= _LARGE_DIRECTORY:
        on_top.update(file.path for file in loose)
    directories: dict[str, Member] = {}
    small_directories: dict[str, int] = {}
    layers: list[dict[str, Member]] = [{} for _ in range(MAX_LAYERS)]
    for member in members:
        path, parent = member.path, member.path.rpartition("/")[0]
        if member.link or path in linked or member.size >= _LARGE_FILE_BYTES:
            number = _hash(member.link or path) % _APART
        elif path in on_top:
            number = _TOP
        else:
            number = small_directories.get(parent) or _APART + _hash(path) % _SMALL
        if stat.S_ISDIR(member.mode):
            directories[path] = member
            if number != _TOP:
                small_directories[path] = number
        layer = layers[number]
        layer[path] = member
        while parent and parent not in layer:
            # A higher layer has its real time, which changes with every new file in it.
            layer[parent] = replace(directories[parent], modified=0)
            parent = parent.rpartition("/")[0]
    return [[layer[path] for path in sorted(layer)] for layer in layers if layer]


def _weights(members: Sequence[Member]) -> dict[str, int]:
    """Return the weight of all that is below each directory."""
    weights = Counter[str]()
    for member in reversed(members):
        weights[member.path.rpartition("/")[0]] += weights.get(member.path, 0) + _weight(member)
    return weights


def _weight(member: Member) -> int:
    """Return a member's weight in its directory; a large file's bytes are elsewhere."""
    return 1 + member.size // _BYTES_PER_WEIGHT if member.size < _LARGE_FILE_BYTES else 1


def _hash(path: str) -> int:
    return zlib.crc32(os.fsencode(path))
