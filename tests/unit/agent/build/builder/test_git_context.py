"""Which addresses mean git repositories."""

import pytest

from agent.build.builder.git_context import GitRepository, parse_repository, parse_source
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
def test_addresses(url: str, found: GitRepository | None) -> None:
    assert parse_repository(url) == found


def test_a_reference_that_would_be_an_option() -> None:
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
def test_sources_of_add(url: str, found: GitRepository | None) -> None:
    assert parse_source(url) == found


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("https://h/x.git?ref=--upload-pack=x", "is not supported"),
        ("https://h/x.git?submodules=some", "is not supported"),
    ],
)
def test_sources_that_are_refused(url: str, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason):
        parse_source(url)
