"""Limits on lines of code. Docstrings, comments and blank lines do not count."""

import ast
import io
import math
import tokenize
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
MOST_LINES_OF_MODULE = 450
MOST_LINES_OF_FUNCTION = 60
LONGER_MODULES = {
    "manager/apps/verdict/verdict.py": 800,
    "manager/orchestration/slots/transitions.py": 800,
}
"""A reader should see all cases of these decisions together."""
_NOT_CODE = {
    *(tokenize.COMMENT, tokenize.NL, tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT),
    *(tokenize.ENCODING, tokenize.ENDMARKER),
}


def modules() -> list[Path]:
    found = []
    for package in ("shoal", "manager", "agent", "proto"):
        found += [p for p in (ROOT / package).rglob("*.py") if "_pb2" not in p.name]
    return sorted(found)


def code_lines(text: str) -> set[int]:
    """Return the numbers of the lines that are not blank, comments or docstrings."""
    lines: set[int] = set()
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        if token.type not in _NOT_CODE:
            lines.update(range(token.start[0], token.end[0] + 1))
    for node in ast.walk(ast.parse(text)):
        if not isinstance(node, ast.Expr) or not isinstance(node.value, ast.Constant):
            continue
        if isinstance(node.value.value, str):
            lines.difference_update(range(node.lineno, (node.end_lineno or 0) + 1))
    return lines


def oversized(path: Path, most_lines_of_function: float) -> list[str]:
    """Describe the module and those of its functions that have too many lines of code."""
    text = path.read_text()
    own = (most for name, most in LONGER_MODULES.items() if path == ROOT / name)
    spans = [("the module", range(1, text.count("\n") + 2), next(own, MOST_LINES_OF_MODULE))]
    if len(spans[0][1]) > most_lines_of_function:
        spans += [
            (node.name, range(node.lineno, node.end_lineno + 1), most_lines_of_function)
            for node in ast.walk(ast.parse(text))
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        ]
    return [
        f"{path}:{lines[0]} {name} has {length} lines of code; split it"
        for name, lines, limit in spans
        if len(lines) > limit and (length := len(code_lines(text).intersection(lines))) > limit
    ]


def test_modules_and_their_functions_are_within_the_line_limits() -> None:
    assert [line for p in modules() for line in oversized(p, MOST_LINES_OF_FUNCTION)] == []


def test_tests_and_scripts_are_within_the_module_line_limit() -> None:
    files = [*(ROOT / "tests").rglob("*.py"), *(ROOT / "scripts").rglob("*.py")]
    assert [line for path in files for line in oversized(path, math.inf)] == []


@pytest.mark.parametrize(("lines", "findings"), [(60, 0), (61, 1), (450, 1), (451, 2)])
def test_one_line_too_many_is_found(tmp_path: Path, lines: int, findings: int) -> None:
    path = tmp_path / "long.py"
    path.write_text("def f():" + "\n    f()" * (lines - 1))
    assert len(oversized(path, MOST_LINES_OF_FUNCTION)) == findings


def test_line_count_ignores_docstrings_comments_and_blank_lines() -> None:
    text = (
        'def f():\n    """Doc.\n\n    More."""\n    # why\n\n    x = """a\nb"""\n    return x\n'
    )
    assert code_lines(text) == {1, 7, 8, 9}
