"""Which tags count as newer versions of a tag."""

import pytest

from shoal.model.formats.version_tags import is_version, newer_versions


@pytest.mark.parametrize(
    ("tag", "others", "in_major", "newest"),
    [
        ("1.4-alpine", "1.5-alpine 1.6 1.6.0-alpine 1.7-slim", "1.5-alpine", "1.5-alpine"),
        ("1.9", "1.10 1.8 2.0 latest v3.0", "1.10", "2.0"),
        ("v1.2.3", "v1.2.4 1.3.0 v2.0.0-rc.1", "v1.2.4", "v1.2.4"),
        ("7", "7.0.14 7.2", "", ""),
        ("9", "10 18beta1 608111629 20240101 1234", "", "10"),
        ("3.19", "3.20 2021.11", "3.20", "3.20"),
        ("22.04", "22.10 24.04", "22.10", "24.04"),
        ("2021.9.1", "2021.9.1-rc3 2021.10.1-rc1 2022.1.1", "", "2022.1.1"),
        ("2.0.0-beta.9", "2.0.0-alpha.12 2.0.0-rc.1", "2.0.0-rc.1", "2.0.0-rc.1"),
        ("2.0rc1-slim", "2.0rc2-slim 2.0-slim", "2.0-slim", "2.0-slim"),
        ("trixie-20250101", "trixie-20250203 sid-20260101", "", "trixie-20250203"),
        ("R.2024-05-01T01-11Z", "R.2025-01-02T00-00Z", "", "R.2025-01-02T00-00Z"),
        ("1.2-alpine3.19", "1.2-alpine3.20 1.1-alpine3.21", "1.2-alpine3.20", "1.2-alpine3.20"),
        ("1.2-3fa9c1d", "1.2-9ab12cd 1.3-0123456", "1.3-0123456", "1.3-0123456"),
        ("1.2-arm32v7", "1.2-arm64v8 1.3-arm32v6", "", ""),
        ("pg16-v0.2.0", "pg16-v0.3.0 pg17-v0.4.0", "pg16-v0.3.0", "pg16-v0.3.0"),
        ("2.14-pg16", "2.15-pg16 2.15-pg17 2.16-pg15", "2.15-pg16", "2.15-pg17"),
        ("4.0.1-ls9", "4.0.2-ls11 4.0.2-ls12", "4.0.2-ls12", "4.0.2-ls12"),
    ],
)
def test_only_tags_of_the_same_shape_are_newer(tag, others, in_major, newest):
    newer = newer_versions(tag, [tag, *others.split()])
    assert (newer.in_major, newer.newest) == (in_major, newest)


@pytest.mark.parametrize(
    ("tag", "others", "in_next_major", "newest"),
    [
        ("4.6.7", "5.0.4 5.1.2 14.3.9 20.04.1", "5.1.2", "14.3.9"),
        ("5.1.2", "4.6.7 20.04.1", "", ""),
        ("22.10", "23.04 24.04", "23.04", "24.04"),
        ("29-fpm", "30-fpm 31-fpm 32", "30-fpm", "31-fpm"),
        ("5.7", "8.0 8.4 9.5", "8.4", "9.5"),
        ("2.14-pg16", "3.0-pg16 3.0-pg17", "3.0-pg16", "3.0-pg17"),
        ("20250101", "20250203 20250304", "", "20250304"),
    ],
)
def test_highest_version_does_not_hide_the_next_major(tag, others, in_next_major, newest):
    newer = newer_versions(tag, [tag, *others.split()])
    assert (newer.in_next_major, newer.newest) == (in_next_major, newest)


@pytest.mark.parametrize(
    ("tag", "others", "expected"),
    [
        ("16.9-bullseye", "16.11 16.11-alpine 16.11-bookworm 16.11-trixie", "16.11-bookworm"),
        ("16.8-bullseye", "16.9-bullseye 17.5-bullseye 16.11-trixie", "16.11-trixie"),
        ("16.9-bullseye", "16.11-bullseye 16.11-bookworm 16.11", ""),
        ("17-bullseye", "17-bookworm 18-bookworm", "18-bookworm"),
        ("16-bullseye", "17-bullseye 17-bookworm", ""),
        ("8.1.2-fpm-buster", "8.1.9-bookworm 8.1.9-fpm-bookworm", "8.1.9-fpm-bookworm"),
        ("20.1-buster-slim", "20.9-bookworm 20.9-bookworm-slim", "20.9-bookworm-slim"),
        ("10.6.4-focal", "10.6.9-jammy 10.6.9-bookworm", "10.6.9-jammy"),
        ("1.23-alpine", "1.24 1.25-nightly 1.26-rc1", "1.24"),
        ("16.9-bookworm", "16.11-bullseye 16.11-alpine", ""),
        ("5.1.2-libtorrentv1", "5.1.2 14.3.9", ""),
        ("1.4", "1.5-alpine 1.5-nightly", ""),
        ("2024-05-01", "2024-06 2025-01", ""),
    ],
)
def test_variant_without_further_releases_names_another_variant(tag, others, expected):
    assert newer_versions(tag, [tag, *others.split()]).other_variant == expected


def test_overlong_tag_of_a_registry_is_skipped():
    assert newer_versions("1", ["2", "9" * 5000]).newest == "2"


@pytest.mark.parametrize(
    "tag",
    ["latest", "latest-arm64", "latest-x86_64", "3fa9c1d", "1234567", "main-3fa9c1d", "pr-12"],
)
def test_names_and_commit_hashes_are_not_versions(tag):
    assert not is_version(tag)
    assert not any(newer_versions(tag, ["9.9", "pr-13", "7654321"]))


def test_switch_to_calendar_versions_is_followed() -> None:
    """Collabora's releases after 6.4."""
    newer = newer_versions("6.4.14.3", ["22.05.14.3", "23.05.10.1", "24.04.9.2"])
    assert (newer.in_next_major, newer.newest) == ("22.05.14.3", "24.04.9.2")


@pytest.mark.parametrize("channel", ["lts", "stable", "esr"])
def test_slow_release_channel_is_no_ended_variant(channel: str) -> None:
    assert not any(newer_versions(f"2.33.1-{channel}", ["2.35.0", "3.0.0"]))
