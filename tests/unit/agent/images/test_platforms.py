"""Which images run on which machine."""

import pytest

from agent.images.manifest import Descriptor, Index, choose_manifest, digest_of
from agent.images.platforms import Platform, fits, is_same, parse_platform


def index(*platforms: str) -> Index:
    """Entries in this order; an empty one names no platform."""
    entries = tuple(
        Descriptor(
            digest=digest_of(text.encode()),
            size=1,
            platform=parse_platform(text) if text else None,
        )
        for text in platforms
    )
    return Index(schema_version=2, manifests=entries)


@pytest.mark.parametrize(
    ("wanted", "chosen"),
    [
        ("linux/amd64", "linux/amd64"),
        ("linux/amd64/v3", "linux/amd64/v2"),
        ("linux/arm/v7", "linux/arm/v6"),
        ("linux/arm64", "linux/arm/v6"),
        ("linux/s390x", ""),
    ],
)
def test_closest_compatible_platform_is_chosen(wanted: str, chosen: str) -> None:
    every = index(
        "", "linux/386", "linux/arm/v5", "linux/amd64", "linux/arm/v6", "linux/amd64/v2"
    )
    assert choose_manifest(every, parse_platform(wanted)).digest == digest_of(chosen.encode())


@pytest.mark.parametrize(
    ("found", "wanted", "runs"),
    [
        ("linux/386", "linux/amd64", True),
        ("linux/amd64", "linux/386", False),
        ("linux/arm", "linux/armv7l", True),
        ("linux/arm/v5", "linux/arm/v7", True),
        ("linux/arm/v7", "linux/arm/v6", False),
        ("linux/arm64/v8", "linux/aarch64", True),
        ("linux/amd64/v3", "linux/amd64", False),
        ("windows/amd64", "linux/amd64", False),
    ],
)
def test_platform_fits_only_compatible_hosts(found: str, wanted: str, runs: bool) -> None:
    assert fits(parse_platform(found), parse_platform(wanted)) is runs


def test_platform_aliases_compare_equal() -> None:
    for os, architecture in (("linux", "x86_64"), ("Linux", "AMD64")):
        found = Platform(os=os, architecture=architecture)
        assert is_same(found, parse_platform("linux/amd64"))
    assert not is_same(parse_platform("linux/386"), parse_platform("linux/amd64"))
