"""Parsing Git URLs of build contexts and ADD sources."""

import pytest

from agent.build.builder.sources.git_context import (
    GitRepository,
    parse_repository,
    parse_source,
)
from shoal.model.errors import ClusterError, InvalidArgument


@pytest.mark.parametrize(
    ("url", "found"),
    [
        ("https://h/x.git", GitRepository(address="https://h/x.git")),
        (
            "http://h/x.git#v1:a/b",
            GitRepository(address="http://h/x.git", ref="v1", directory="a/b"),
        ),
        ("git@h:x#:a", GitRepository(address="git@h:x", directory="a")),
        ("github.com/o/x", GitRepository(address="https://github.com/o/x")),
        ("https://h/x.tar.gz", None),
        ("https://h/Dockerfile#.git", None),
    ],
)
def test_context_url_is_parsed_into_repository_ref_and_directory(
    url: str, found: GitRepository | None
) -> None:
    assert parse_repository(url) == found


def test_ref_that_looks_like_git_option_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="invalid refspec: --upload-pack=x"):
        parse_repository("https://h/x.git#--upload-pack=x")


@pytest.mark.parametrize(
    ("url", "found"),
    [
        (
            "https://h/x.git#v1:a",
            GitRepository(address="https://h/x.git", ref="v1", directory="a"),
        ),
        (
            "https://h/x.git?branch=a%2Fb&subdir=c&commit=12",
            GitRepository(
                address="https://h/x.git", ref="refs/heads/a/b", directory="c", commit="12"
            ),
        ),
        ("github.com/o/x", None),
        ("https://h/x.tar?y=z.git", None),
        ("a?b*.git", None),
    ],
)
def test_add_source_is_parsed_as_git_url(url: str, found: GitRepository | None) -> None:
    assert parse_source(url) == found


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("https://h/x.git?ref=--upload-pack=x", "is not supported"),
        ("https://h/x.git?submodules=some", "is not supported"),
    ],
)
def test_unsupported_git_url_queries_are_rejected(url: str, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason):
        parse_source(url)
