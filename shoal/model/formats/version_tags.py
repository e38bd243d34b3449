"""Finds the tags that are newer versions of an image's tag. Pure.

A tag is followed by tags that have the same *shape*: they differ in nothing but their
numbers and commit hashes. So `1.4-alpine` is followed by `1.5-alpine`, but not by `1.5`,
`1.5.0-alpine` or `1.5-rc1-alpine`.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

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
_YEAR_AND_MONTH = re.compile(r"\D*\d\d\.0[1-9]\b")
_LONGEST_TAG = 128
_SLOW_CHANNELS = ("lts", "stable", "esr")
_DISTRIBUTIONS = (
    ("jessie", "stretch", "buster", "bullseye", "bookworm", "trixie", "forky", "duke"),
    ("xenial", "bionic", "focal", "jammy", "noble", "resolute"),
)


class NewerVersions(NamedTuple):
    """The newest tags after a tag; "" for none.

    Attributes:
        in_next_major: `newest` may be several upgrades away, or an old tag with a high number.
        other_variant: a release that the tag's own variant lacks, such as `16.11-bookworm`
            after the last `16.9-bullseye`.
    """

    in_major: str = ""
    in_next_major: str = ""
    newest: str = ""
    other_variant: str = ""


class _Version(Struct, frozen=True):
    """A parsed tag.

    Attributes:
        flavor: the numbers before a dotted version, as in `pg16-2.1`. They must stay.
        suffix: the numbers after the version, as in `1.2-alpine3.19`.
        stage: orders the pre-releases of one version.
    """

    tag: str
    shape: str
    flavor: tuple[int, ...]
    numbers: tuple[int, ...]
    stage: tuple[int, int]
    suffix: tuple[int, ...]

    @property
    def major(self) -> int:
        return self.numbers[0]

    @property
    def order(self) -> tuple[tuple[int, ...], ...]:
        return self.numbers, self.stage, self.suffix


def is_version(tag: str) -> bool:
    """Whether a tag can have newer versions. `latest` and a commit hash cannot."""
    return _parse(tag) is not None


def newer_versions(tag: str, tags: Iterable[str]) -> NewerVersions:
    """Return the newer versions of a tag.

    >>> tuple(newer_versions("1.4-slim", ["1.10-slim", "1.9-slim", "2.0-slim", "3.0-slim"]))
    ('1.10-slim', '2.0-slim', '3.0-slim', '')
    """
    if (own := _parse(tag)) is None:
        return NewerVersions()
    later = [version for version in map(_parse, tags) if version and _follows(own, version)]
    later = _without_stray_date(own, later)
    line = [version for version in later if version.shape == own.shape]
    # A tag such as `20250101` is a date, whose every successor has another first number.
    majors = (v.major for v in line if own.major < v.major <= _YEARS.stop)
    newest = max(line, key=lambda version: (version.order, version.tag), default=None)
    return NewerVersions(
        in_major=_newest_in(own.major, own, line),
        in_next_major=_newest_in(min(majors, default=None), own, line),
        newest=newest.tag if newest else "",
        other_variant=_other_variant(own, later),
    )


def _without_stray_date(own: _Version, later: list[_Version]) -> list[_Version]:
    """Drop a single `20.04` after `5.1`. Several months are a switch to calendar versions."""
    months = {
        version.numbers[:2]
        for version in later
        if len(str(version.major)) > len(str(own.major)) and _YEAR_AND_MONTH.match(version.tag)
    }
    return [v for v in later if len(months) > 1 or v.numbers[:2] not in months]


def _newest_in(major: int | None, own: _Version, line: Iterable[_Version]) -> str:
    # `2.15-pg16` is a smaller step from `2.14-pg16` than `2.15-pg17`.
    found = [
        (v.numbers, v.stage, v.suffix == own.suffix, v.suffix, v.tag)
        for v in line
        if v.major == major
    ]
    return max(found)[-1] if found else ""


def _other_variant(own: _Version, later: Iterable[_Version]) -> str:
    """Return the newest release of this or the next major version, if the variant lacks it."""
    shapes = [own.shape, *_successor_shapes(own.shape)]
    related = [version for version in (own, *later) if version.shape in shapes]
    for major in (own.major, own.major + 1):
        newest = max(
            (version for version in related if version.major == major),
            key=lambda v: (v.numbers, -shapes.index(v.shape), v.order, v.tag),
            default=own,
        )
        if newest.shape != own.shape:
            return newest.tag
    return ""


def _successor_shapes(shape: str) -> Iterator[str]:
    """Yield the shapes that may continue a variant, the most similar first."""
    words = shape.split("-")
    for releases in _DISTRIBUTIONS:
        for name in filter(words.__contains__, releases):
            yield from (
                shape.replace(name, new) for new in releases[releases.index(name) + 1 :]
            )
    if words[-1][:1].isalpha() and words[-1] not in _SLOW_CHANNELS:
        yield "-".join(words[:-1])


def _follows(own: _Version, other: _Version) -> bool:
    return (
        other.flavor == own.flavor
        and other.order > own.order
        and (other.suffix >= own.suffix or not _VARIANT.search(own.shape))
        and (other.stage == _RELEASED or own.stage != _RELEASED)
        and _is_same_scheme(own, other)
    )


def _is_same_scheme(own: _Version, other: _Version) -> bool:
    """Whether `other` may be a later major version, and not a date or a build number."""
    may_grow = own.major not in _YEARS
    return len(str(other.major)) <= len(str(own.major)) + may_grow


def _parse(tag: str) -> _Version | None:
    if len(tag) > _LONGEST_TAG:
        return None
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
    return _Version(tag, _NUMBER.sub("#", text), flavor, numbers, stage, suffix)


def _without_other_digits(part: str) -> str:
    """Hide the digits of a commit hash or an architecture, which are not versions."""
    if _HASH.fullmatch(part) and not _DATE.fullmatch(part):
        return "*"
    if _PLATFORM.fullmatch(part):
        return part.translate(str.maketrans("0123456789", "ABCDEFGHIJ"))
    return part
