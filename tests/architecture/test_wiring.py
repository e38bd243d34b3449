"""Product and tests build a manager in one way, and nothing changes its parts afterwards."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CALLERS = {
    "manager.control.operations.Operations": ["manager/wiring.py"],
    "manager.dispatcher.service.Dispatcher": ["manager/wiring.py"],
    "manager.api.backend.Backend": ["manager/api/backend.py"],
    "manager.wiring.Environment": ["manager/active_manager.py", "tests/doubles/environment.py"],
    "manager.apps.records.git_deploys.is_from_git": ["manager/apps/intents/caller.py"],
}
PARTS = {"access", "backend", "operations", "parts", "m"}
"""The names under which code holds the parts of a manager."""
ASSIGNED = {
    "no issuer runs there, so the client must not wait for certificates": (
        "tests/simulation/app_model/cluster.py: operations.certificates.statuses",
        "tests/unit/manager/git/git_cluster.py: operations.certificates.statuses",
    ),
    "this `backend` is a test's substitute for the registrar of nodes": tuple(
        f"tests/unit/shoal/common/cluster/test_join_client.py: backend.{name}"
        for name in ("error", "subnet", "tokens")
    ),
}


@cache
def _sources() -> dict[str, str]:
    paths = (path for top in ("manager", "tests") for path in (ROOT / top).rglob("*.py"))
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def _call_count(source: str, module: str, name: str, *, is_own: bool) -> int:
    nodes = list(ast.walk(ast.parse(source)))
    imports = (n for n in nodes if isinstance(n, ast.ImportFrom) and n.module == module)
    names = {a.asname or name for n in imports for a in n.names if a.name == name}
    names |= {f"{module.rpartition('.')[2]}.{name}", *([name] if is_own else [])}
    return sum(isinstance(n, ast.Call) and ast.unparse(n.func) in names for n in nodes)


@pytest.mark.parametrize("target", CALLERS)
def test_each_is_called_only_in_its_place(target: str) -> None:
    module, _, name = target.rpartition(".")
    own, is_used = f"{module.replace('.', '/')}.py", re.compile(rf"\b{name}(\(| as )").search
    found = [
        path
        for path, source in sorted(_sources().items())
        if name in source and is_used(source)
        for _ in range(_call_count(source, module, name, is_own=path == own))
    ]
    assert found == CALLERS[target]


def assigned_parts(source: str) -> Iterator[str]:
    """Yield the attributes of a manager's parts that the source sets or patches."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            chain = ast.unparse(node)
        elif isinstance(node, ast.Call) and len(node.args) > 1:
            if not ast.unparse(node.func).endswith(("setattr", "patch.object")):
                continue
            chain = f"{ast.unparse(node.args[0])}.{getattr(node.args[1], 'value', '')}"
        else:
            continue
        names = [name.lstrip("_") for name in chain.split(".")]
        if owners := [index for index, name in enumerate(names[:-1]) if name in PARTS]:
            yield ".".join(names[owners[0] :])


def test_no_part_is_changed_after_it_was_built() -> None:
    part = rf"\b_?({'|'.join(PARTS)})"
    may_assign = re.compile(
        rf"{part}\.[\w., ]+ \S?= |(setattr|object)\(\s*[\w.]*{part}\b"
    ).search
    found = {
        f"{path}: {name}"
        for path, source in _sources().items()
        if re.search(r"from (manager|tests\.unit\.manager)\.", source) and may_assign(source)
        for name in assigned_parts(source)
    }
    listed = {place for places in ASSIGNED.values() for place in places}
    assert not found - listed, "pass it through the Environment or the Blueprint"
    assert not listed - found, "remove these from the list"


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("self._backend.dns, other = 1, 2", ["backend.dns"]),
        ("manager.operations.writer.write = fake", ["operations.writer.write"]),
        ("monkeypatch.setattr(manager.backend, 'dns', fake)", ["backend.dns"]),
        ("self.operations = parts.operations", []),
    ],
)
def test_assignment_is_found(statement: str, expected: list[str]) -> None:
    assert list(assigned_parts(statement)) == expected
