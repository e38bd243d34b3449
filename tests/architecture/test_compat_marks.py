"""Code for older releases has a mark that a search finds: `COMPAT(KIND VERSION): why`.

VERSION is the last release that needs the code. KIND says what of that release needs it:

    peer     a running node, daemon or client, which can only be of the last release
    stored   state, backups or containers that it has left
"""

import ast
import io
import re
import tokenize
from collections.abc import Iterator

import pytest

from shoal import __version__
from tests.e2e.cluster import ROOT
from tests.systems.packages import checkout_files
from tests.upgrade.versions import RELEASES

*_RELEASED, _OWN = (r"\.".join(v.split(".")[:2]) for v in (*RELEASES.values(), __version__))
_MARK = re.compile(r"COMPAT\b")
_WELL_FORMED = re.compile(
    rf"(#|//|^) *COMPAT\((peer {_RELEASED[-1]}|stored ({'|'.join(_RELEASED)}))\): \S"
)
# This version counts too: "before" it means the last release. A pattern that begins with a
# literal is much faster than one that begins with a lookbehind.
_NUMBER = "|".join(rf"{series}(?<![\w.]{series})" for series in (*_RELEASED, _OWN))
_VERSION = re.compile(rf"(?:{_NUMBER})(?:\.0)?(?!\.?\d| ?(?:m?s|seconds|%|[MG]i?B)(?!\w))")
_NOT_FOR_A_RELEASE = {
    "version of Shoal, such as `0.2.0`": "an example of the format",
    "ends for 0.5 to 10 s": "a duration",
    "0.2 makes it up to a fifth shorter": "a fraction",
}
"""Phrases whose number needs no mark, with the reason."""


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    names = checkout_files("shoal", "manager", "agent", "proto")
    return {name: (ROOT / name).read_text() for name in names if "_pb2" not in name}


def comments(name: str, text: str) -> Iterator[str]:
    """Yield a file's comments and docstrings."""
    if not name.endswith(".py"):
        yield from re.findall(r"(?m)(?:^|\s)(?:#|//|/?\*) .*", text)
        return
    tokens = tokenize.generate_tokens(io.StringIO(text).readline)
    yield from (token.string for token in tokens if token.type == tokenize.COMMENT)
    for node in ast.walk(ast.parse(text)):
        match node:
            case ast.Expr(ast.Constant(str() as docstring)):
                yield docstring


def malformed_marks(text: str) -> list[str]:
    lines = text.splitlines() if _MARK.search(text) else ()
    return [line for line in lines if _MARK.search(line) and not _WELL_FORMED.search(line)]


def lacks_mark(name: str, text: str) -> bool:
    """Whether a file's comments name a release although the file has no mark."""
    if not _VERSION.search(text) or _MARK.search(text):
        return False
    prose = " ".join(" ".join(comments(name, text)).split())
    for phrase in _NOT_FOR_A_RELEASE:
        prose = prose.replace(phrase, "")
    return _VERSION.search(prose) is not None


def test_marks_have_a_kind_a_released_version_and_a_reason(sources) -> None:
    found = [(name, line) for name, text in sources.items() for line in malformed_marks(text)]
    assert found == []


def test_file_whose_comments_name_a_release_has_a_mark(sources) -> None:
    assert [name for name, text in sources.items() if lacks_mark(name, text)] == []


def test_each_exception_is_still_needed(sources) -> None:
    texts = [" ".join(text.split()) for text in sources.values() if _VERSION.search(text)]
    assert [p for p in _NOT_FOR_A_RELEASE if not any(p in text for text in texts)] == []


@pytest.mark.parametrize(
    "line",
    [
        "# COMPAT: why",
        "# COMPAT(node 0.4): why",
        "# COMPAT(stored 0.4.0): why",
        "# COMPAT(peer 9.9): why",
        "# COMPAT(peer 0.7): why",
        "# COMPAT(input 0.6): why",
        "# COMPAT(stored 0.4):",
        '"""COMPAT(stored 0.4): the first line of a docstring is its summary."""',
    ],
)
def test_malformed_mark_is_found(line: str) -> None:
    assert malformed_marks(line) == [line]


@pytest.mark.parametrize(
    ("name", "text", "is_found"),
    [
        ("a.py", "x = 1  # a manager before 0.4", True),
        ("a.py", 'def f():\n    """Agents of 0.2.0 send none."""', True),
        ("a.proto", "  // Since 0.5.", True),
        ("a.py", "# COMPAT(stored 0.3): A manager before 0.4 stored none.", False),
        ("a.py", "x = 0.5  # 10.0.1.0/24, 0.25, 0.5 s and restic 0.19", False),
    ],
)
def test_release_without_a_mark_is_found(name: str, text: str, is_found: bool) -> None:
    assert lacks_mark(name, text) == is_found
