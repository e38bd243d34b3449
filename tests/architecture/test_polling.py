"""Tests poll through `tests/polling.py`, and have no waiting loops of their own."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

TESTS = Path(__file__).resolve().parents[1]
ALLOWED = {
    "polling.py": "the helper",
    "e2e/load.py": "a program that runs in a host's namespace, without the tests' modules",
    "faults/symptoms.py": "holds Shoal to a time since the fault, so it must not back off",
    "simulation/app_model/comparison.py": "running out of time is a result, not a failure",
    "simulation/lifecycle/volume_commands.py": "running out of time is the command's result",
    "simulation/replication/faults.py": "chooses a random moment for a fault",
    "unit/manager/nodes/membership/test_leader_failover.py": "sleeps as a controller asks",
    "unit/manager/nodes/membership/test_manager_addresses.py": "checks each loop turn",
}
"""Modules that may have a waiting loop, and why."""
_LOOP_WITH_TIME = re.compile(
    r"^( +)(while |for .*\b(range|count)\()(.*\n+(?=\1[ )]))*?.*(sleep\(|(monotonic|time)\(\))",
    re.MULTILINE,
)
"""Selects the modules to parse; parsing all of them takes seconds."""
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def _statements(parent: ast.AST, function: Any = None) -> Iterator[tuple[Any, ast.AST]]:
    """Yield each statement with its innermost function."""
    for node in ast.iter_child_nodes(parent):
        if not isinstance(node, ast.expr):
            yield function, node
            yield from _statements(node, node if isinstance(node, _FUNCTIONS) else function)


def _own_nodes(parent: ast.AST) -> Iterator[ast.AST]:
    """Walk a node, without the functions that it defines."""
    for node in ast.iter_child_nodes(parent):
        if not isinstance(node, _FUNCTIONS):
            yield node
            yield from _own_nodes(node)


def _called(node: ast.AST) -> str:
    match node:
        case ast.Expr(value) | ast.Await(value):
            return _called(value)
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name
    return ""


def _reads_clock(node: ast.AST) -> bool:
    return any(_called(part) in ("monotonic", "time") for part in ast.walk(node))


def _is_wait(loop: ast.While | ast.For, parameters: set[str]) -> bool:
    """Whether a loop repeats until a condition holds.

    A load generator or a fake does work on each round. A check that something stays true ends
    only when its time is over.
    """
    nodes = list(_own_nodes(loop))
    exits = any(isinstance(node, ast.Break | ast.Return) for node in nodes)
    if any(
        isinstance(node, ast.Assert | ast.If) and _reads_clock(node.test) for node in nodes
    ) and isinstance(loop, ast.While):
        return True  # it has a deadline
    if not any(_called(node) == "sleep" for node in nodes):
        return False
    if isinstance(loop, ast.For):
        ends_on_condition = exits and {"range", "count"} & set(
            map(_called, ast.walk(loop.iter))
        )
    else:
        has_condition = not isinstance(loop.test, ast.Constant)
        if has_condition and parameters & set(map(_called, ast.walk(loop.test))):
            return True  # it polls its caller's condition
        ends_on_condition = exits or (has_condition and not _reads_clock(loop.test))
    attempts = {
        node.body[0] for node in nodes if isinstance(node, ast.Try | ast.With) and exits
    }
    works = any(
        isinstance(node, ast.Expr | ast.AugAssign) and _called(node) != "sleep"
        for node in set(nodes) - attempts
    )
    return bool(ends_on_condition) and not works


def waiting_functions(source: str) -> Iterator[str]:
    if not _LOOP_WITH_TIME.search(source):
        return
    for function, statement in _statements(ast.parse(source)):
        if function and isinstance(statement, ast.While | ast.For):
            parameters = {argument.arg for argument in function.args.args}
            if _is_wait(statement, parameters):
                yield function.name


def test_only_listed_modules_have_a_waiting_loop() -> None:
    found = {
        str(path.relative_to(TESTS)): name
        for path in TESTS.rglob("*.py")
        for name in waiting_functions(path.read_text())
    }
    unlisted = {path: name for path, name in found.items() if path not in ALLOWED}
    assert not unlisted, "use `eventually` or `until` of tests/polling.py"
    assert found.keys() == ALLOWED.keys()


@pytest.mark.parametrize(
    ("loop", "is_wait"),
    [
        ("while not path.exists(): await asyncio.sleep(1)", True),
        ("while not holds(): nudge(); time.sleep(1)", True),
        ("while busy(): assert alive(); time.sleep(1)", True),
        ("while run().returncode: assert time.monotonic() < deadline", True),
        ("for _ in range(9):\n  if ready(): break\n  time.sleep(1)", True),
        ("while True:\n  try: connect()\n  except OSError: sleep(1)\n  else: return", True),
        ("while not deploy.done(): request(); time.sleep(1)", False),
        ("while time.monotonic() < end: assert ready(); time.sleep(1)", False),
        ("while True: report(); await asyncio.sleep(1)", False),
        ("for _ in range(9): await asyncio.sleep(0)", False),
    ],
)
def test_waiting_loop_is_told_from_other_loops(loop: str, is_wait: bool) -> None:
    assert any(waiting_functions(f"async def function(holds):\n {loop}")) == is_wait
