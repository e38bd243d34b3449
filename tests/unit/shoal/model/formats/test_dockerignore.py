"""Which paths a `.dockerignore` leaves out."""

import pytest

from shoal.model.formats.dockerignore import is_ignored


@pytest.mark.parametrize(
    ("path", "lines", "ignored"),
    [
        ("Dockerfile", ["Dockerfile"], True),
        ("Dockerfile", ["# Dockerfile", "", "docker*"], False),
        ("Dockerfile", ["Docker*"], True),
        ("Dockerfile", ["*", "!Dockerfile"], False),
        ("Dockerfile", ["!Dockerfile", "*"], True),
        ("a/b/Dockerfile", ["a"], True),
        ("a/b/Dockerfile", ["*/Dockerfile"], False),
        ("a/b/Dockerfile", ["**/Dockerfile"], True),
        ("Dockerfile", ["**/Dockerfile"], True),
        ("Dockerfile", ["/./Dockerfile/"], True),
        ("Dockerfile", ["Dock?rfile"], True),
        ("Dockerfile", ["[A-Z]ockerfile"], True),
        ("Dockerfile", ["*", "![^a-z]*"], False),
        ("a.b", ["a?b", r"!a\?b"], True),
        ("a" * 40 + "x", ["*a" * 10 + "b"], False),
    ],
)
def test_patterns_match_paths_as_in_docker(path: str, lines: list[str], ignored: bool) -> None:
    assert is_ignored(path, lines) is ignored
