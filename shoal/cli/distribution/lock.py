"""Selects from `requirements.lock` the libraries that Shoal and some of its extras need.

`scripts/pins` writes that file. This module needs only the standard library, because it runs
before any other library is installed.
"""

import re
from collections.abc import Collection, Iterable
from email.message import Message
from typing import NamedTuple

LOCK = "shoal/cli/distribution/requirements.lock"
"""The lock's path in a checkout, a wheel and `site-packages`."""


class LockError(Exception):
    """The lock does not match the project's requirements."""


class Pin(NamedTuple):
    """One version of a library.

    Attributes:
        requirement: `NAME==VERSION`, with its environment marker if it has one.
        needed_by: the libraries that depend on it, from uv's `# via` comment.
    """

    name: str
    requirement: str
    hashes: tuple[str, ...]
    needed_by: frozenset[str]


def parse_lock(text: str) -> list[Pin]:
    pins = []
    for entry in re.findall(r"^\w.*(?:\n .*)*", text, re.MULTILINE):
        requirement = entry.splitlines()[0].rstrip(" \\")
        hashes = tuple(re.findall(r"--hash=\S+", entry))
        needed_by = frozenset(re.findall(r"[\w.-]+", entry.partition("# via")[2]))
        pins.append(Pin(_name(requirement), requirement, hashes, needed_by))
    return pins


def required_names(metadata: Message, extras: Collection[str] = ()) -> set[str]:
    """Return the libraries that a wheel's METADATA lists for Shoal and these extras."""
    if unknown := set(extras).difference(metadata.get_all("Provides-Extra", [])):
        raise LockError(f"pyproject.toml has no extra {', '.join(sorted(unknown))}")
    names = set()
    for requirement in metadata.get_all("Requires-Dist", []):
        extra = re.search(r'extra == "(.*?)"', requirement)
        if extra is None or extra[1] in extras:
            names.add(_name(requirement))
    return names


def select_pins(pins: Collection[Pin], names: Iterable[str]) -> list[Pin]:
    """Return the pins of these libraries and of everything that they depend on."""
    selected = set(names)
    if missing := selected - {pin.name for pin in pins}:
        raise LockError(f"{LOCK} lacks {', '.join(sorted(missing))}: run `scripts/pins lock`")
    while added := {pin.name for pin in pins if pin.needed_by & selected} - selected:
        selected |= added
    return [pin for pin in pins if pin.name in selected]


def requirements_text(pins: Iterable[Pin]) -> str:
    """Return a requirements file for `--require-hashes` of pip or uv."""
    return "".join(f"{pin.requirement} {' '.join(pin.hashes)}\n" for pin in pins)


def _name(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()
