"""Each loop of the agent runs on its runner, and has a row in the table that lets it fail."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.agent_loops import LOOPS, NO_LOOPS

ROOT = Path(__file__).resolve().parents[2]
TABLE = "tests/agent_loops.py"
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


@cache
def _sources() -> dict[str, str]:
    return {str(p.relative_to(ROOT)): p.read_text() for p in (ROOT / "agent").rglob("*.py")}


def loop_names(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Loop":
            name = node.args[0]
            yield name.value if isinstance(name, ast.Constant) else f"<{ast.unparse(name)}>"


def _can_end(node: ast.AST, *, breaks: bool = True) -> bool:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Return | ast.Yield) or (breaks and type(child) is ast.Break):
            return True
        is_loop = isinstance(child, ast.While | ast.For | ast.AsyncFor)
        if not isinstance(child, FUNCTIONS) and _can_end(child, breaks=breaks and not is_loop):
            return True
    return False


def endless_coroutines(node: ast.AST, prefix: str = "", owner: str = "") -> Iterator[str]:
    """Yield the qualified names of coroutines with a `while True` that only an error ends."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ClassDef):
            yield from endless_coroutines(child, f"{prefix}{child.name}.")
        elif isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
            name, is_async = prefix + child.name, isinstance(child, ast.AsyncFunctionDef)
            yield from endless_coroutines(child, f"{name}.<locals>.", name if is_async else "")
        else:
            is_forever = isinstance(child, ast.While) and isinstance(child.test, ast.Constant)
            if owner and is_forever and not _can_end(child):
                yield owner
            yield from endless_coroutines(child, prefix, owner)


def test_each_loop_has_a_row() -> None:
    sources = (source for source in _sources().values() if "Loop(" in source)
    names = {name for source in sources for name in loop_names(source)}
    assert not names - LOOPS.keys(), f"give these loops a literal name, and a row in {TABLE}"
    assert not LOOPS.keys() - names, f"remove these rows from {TABLE}"


def test_each_endless_coroutine_belongs_to_a_loop() -> None:
    found = {
        name
        for source in _sources().values()
        if "while True" in source
        for name in endless_coroutines(ast.parse(source))
    }
    in_rows = {name for row in LOOPS.values() for name in row.split()}
    missing = found - in_rows - NO_LOOPS.keys()
    assert not missing, f"run these in a `Loop`, and add them to its row in {TABLE}"
    assert not NO_LOOPS.keys() - found, f"remove these from NO_LOOPS in {TABLE}"


def test_only_the_runner_restarts_loops() -> None:
    users = [path for path, source in _sources().items() if "LoopSupervisor" in source]
    assert users == ["agent/loops.py"]
    assert [path for path, source in _sources().items() if "run_once" in source] == users


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("while True: await step()", ["A.run"]),
        ("while True:\n   for x in y: break", ["A.run"]),
        ("while True:\n   if done: break", []),
        ("while True:\n   if done: return", []),
        ("async def inner():\n   while True: pass", ["A.run.<locals>.inner"]),
    ],
)
def test_endless_coroutine_is_found(body: str, expected: list[str]) -> None:
    source = f"class A:\n async def run(self):\n  {body}"
    assert list(endless_coroutines(ast.parse(source))) == expected
