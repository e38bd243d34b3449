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
    assert newer_versions(tag, [tag, *others.split()]) == (in_major, newest)


@pytest.mark.parametrize(
    "tag",
    ["latest", "latest-arm64", "latest-x86_64", "3fa9c1d", "1234567", "main-3fa9c1d", "pr-12"],
)
def test_names_and_commit_hashes_are_not_versions(tag):
    assert not is_version(tag)
    assert newer_versions(tag, ["9.9", "pr-13", "7654321"]) == ("", "")
