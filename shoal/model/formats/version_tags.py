"""Finds the tags that are newer versions of an image's tag. Pure.

Two tags are compared only if they have the same *shape*: they differ in nothing but their
numbers and commit hashes. So `1.4-alpine` is followed by `1.5-alpine`, but not by `1.5`,
`1.5.0-alpine` or `1.5-rc1-alpine`.
"""

import re
from collections.abc import Iterable

from msgspec import Struct

_PARTS = re.compile(r"([-_.])")
_NUMBER = re.compile(r"[0-9]+")
_HASH = re.compile(r"g?(?=.*[0-9])[0-9a-f]{7,64}")
_DATE = re.compile(r"20\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])\d{0,6}")
_PLATFORM = re.compile(r"(amd|arm|aarch|ppc|riscv|mips|win|x)v?\d+(v\d|le)?|i[36]86|s390x")
_STAGES = {"alpha": 0, "a": 0, "beta": 1, "b": 1, "rc": 2}
_RELEASED = (3, 0)
_PRE_RELEASE = re.compile(
    r"(?<=\d)[-.]?(alpha|beta|rc|(?<=\d)[ab](?=\d))[-.]?(\d*)(?=-|$)", re.IGNORECASE
)
_DOTTED = re.compile(r"\d+(\.\d+)+")
_VERSION = re.compile(r"\d+(\.\d+)*")
_VARIANT = re.compile(r"#-(pg|postgres|php|py|python|node|jdk|jre|java)-?#")
"""A suffix that must not go back. Others are revisions, which begin anew with each version."""
_YEARS = range(2000, 2100)


class _Version(Struct, frozen=True):
    """A parsed tag.

    Attributes:
        flavor: the numbers before a dotted version, as in `pg16-2.1`. They must stay.
        suffix: the numbers after the version, as in `1.2-alpine3.19`.
        stage: orders the pre-releases of one version.
    """

    shape: str
    flavor: tuple[int, ...]
    numbers: tuple[int, ...]
    stage: tuple[int, int]
    suffix: tuple[int, ...]


def is_version(tag: str) -> bool:
    """Whether a tag can have newer versions. `latest` and a commit hash cannot."""
    return _parse(tag) is not None


def newer_versions(tag: str, tags: Iterable[str]) -> tuple[str, str]:
    """Return the newest tag with the same major version, and the newest of all; "" for none.

    >>> newer_versions("1.4-alpine", ["1.10-alpine", "1.9-alpine", "2.0-alpine", "3.0"])
    ('1.10-alpine', '2.0-alpine')
    """
    if (own := _parse(tag)) is None:
        return "", ""
    newer = sorted(
        (version.numbers, version.stage, version.suffix, name)
        for name in tags
        if (version := _parse(name)) is not None and _follows(own, version)
    )
    # `2.15-pg16` is a smaller step from `2.14-pg16` than `2.15-pg17`.
    in_major = [
        (numbers, stage, suffix == own.suffix, suffix, name)
        for numbers, stage, suffix, name in newer
        if numbers[0] == own.numbers[0]
    ]
    return max(in_major)[-1] if in_major else "", newer[-1][-1] if newer else ""


def _follows(own: _Version, other: _Version) -> bool:
    return (
        (other.shape, other.flavor) == (own.shape, own.flavor)
        and (other.numbers, other.stage, other.suffix) > (own.numbers, own.stage, own.suffix)
        and (other.suffix >= own.suffix or not _VARIANT.search(own.shape))
        and (other.stage == _RELEASED or own.stage != _RELEASED)
        and _is_same_scheme(own.numbers[0], other.numbers[0])
    )


def _is_same_scheme(major: int, other: int) -> bool:
    """Whether `other` may be a later major version, and not a date or a build number."""
    return len(str(other)) <= len(str(major)) + (major not in _YEARS)


def _parse(tag: str) -> _Version | None:
    text = "".join(map(_without_other_digits, _PARTS.split(tag.replace("x86_64", "x8664"))))
    stage = _RELEASED
    if early := _PRE_RELEASE.search(text):
        stage = _STAGES[early[1].lower()], int(early[2] or 0)
        text = text[: early.start()] + text[early.end() :]
    dotted = None if text.removeprefix("v")[:1].isdigit() else _DOTTED.search(text)
    version = dotted or _VERSION.search(text)
    if version is None or text.startswith(("pr-", "mr-", "sha-", "sha256-")):
        return None
    flavor, numbers, suffix = (
        tuple(map(int, _NUMBER.findall(part)))
        for part in (text[: version.start()], version[0], text[version.end() :])
    )
    return _Version(_NUMBER.sub("#", text), flavor, numbers, stage, suffix)


def _without_other_digits(part: str) -> str:
    """Hide the digits of a commit hash or an architecture, which are not versions."""
    if _HASH.fullmatch(part) and not _DATE.fullmatch(part):
        return "*"
    if _PLATFORM.fullmatch(part):
        return part.translate(str.maketrans("0123456789", "ABCDEFGHIJ"))
    return part
