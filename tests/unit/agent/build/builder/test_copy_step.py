"""Destination paths of ADD and COPY."""

import pytest

from agent.build.builder.copy_step import destination


@pytest.mark.parametrize(
    ("directory", "wanted", "found"),
    [
        ("", "a", "/a"),
        ("/w", "a/", "/w/a/"),
        ("/w", ".", "/w/"),
        ("/w", "./a/.", "/w/a/"),
        ("/w", "../..", "/"),
        ("/w", "/a//b", "/a/b"),
    ],
)
def test_destination_is_resolved_against_workdir(
    directory: str, wanted: str, found: str
) -> None:
    assert destination(directory, wanted) == found
