"""Product and tests build a manager or an agent in one way, and nothing changes its parts."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
_FACTORY = "agent/cluster/running_node_factory.py"
_NODE_HOST = "tests/integration/agent/node_host.py"
CALLERS = {
    "manager.cluster_objects.operations.ClusterOperations": ["manager/daemon/wiring.py"],
    "manager.dispatcher.service.Dispatcher": ["manager/daemon/wiring.py"],
    "manager.api.backend.Backend": ["manager/daemon/wiring.py"],
    "manager.daemon.wiring.Environment": [
        "manager/daemon/active_manager.py",
        "tests/doubles/environment.py",
    ],
    "manager.apps.history.git_deploys.is_from_git": ["manager/apps/intents/caller.py"],
    "agent.loops.LoopRunner": ["agent/wiring.py"],
    "agent.cluster.current_node.CurrentNode": ["agent/wiring.py", _NODE_HOST],
    "agent.cluster.node_lifecycle.NodeLifecycle": ["agent/wiring.py", _NODE_HOST],
    "agent.cluster.running_node_factory.RunningNodeFactory": ["agent/wiring.py"],
    "agent.cluster.running_node.NodeLinks": [_FACTORY, "tests/doubles/node.py"],
    "agent.cluster.tasks.worker.WorkerLinks": [_FACTORY, "tests/doubles/node.py"],
    "agent.engine.engine.EngineLinks": ["agent/wiring.py", "tests/doubles/node.py"],
}
IN_ANY_TEST = {"agent.loops.LoopRunner"}
PARTS = {"access", "backend", "operations", "parts", "m"}
"""The names under which code holds the parts of a manager."""
ASSIGNED = {
    "no issuer runs there, so the client must not wait for certificates": (
        "tests/unit/manager/apps/canary_cluster.py: operations.certificates.statuses",
    ),
    "this `backend` is a test's substitute for the registrar of nodes": tuple(
        f"tests/unit/shoal/common/cluster/test_join_client.py: backend.{name}"
        for name in ("error", "subnet", "tokens")
    ),
}
PLACEHOLDERS = {
    "a loop listens there for as long as it runs": (
        "agent/cluster/session/status_report.py: wake",
        "agent/images/on_disk/damage_reports.py: on_lost",
    ),
    "the only builder of the object sets them in its next lines": (
        "agent/images/on_disk/damage_reports.py: owners",
        "agent/images/pull/puller.py: open_with",
    ),
}


@cache
def _sources() -> dict[str, str]:
    paths = (
        path for top in ("agent", "manager", "tests") for path in (ROOT / top).rglob("*.py")
    )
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
        if not (target in IN_ANY_TEST and path.startswith("tests/"))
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


def placeholders(source: str) -> Iterator[str]:
    """Yield the public callbacks that a constructor declares, for others to set later."""
    functions = (n for n in ast.walk(ast.parse(source)) if isinstance(n, ast.FunctionDef))
    for constructor in (function for function in functions if function.name == "__init__"):
        for node in ast.walk(constructor):
            if isinstance(node, ast.AnnAssign):
                target, kind = node.target, ast.unparse(node.annotation)
            elif isinstance(node, ast.Assign):
                target, kind = node.targets[0], ""
            else:
                continue
            if not isinstance(target, ast.Attribute) or target.attr.startswith("_"):
                continue
            is_lambda = isinstance(node.value, ast.Lambda)
            is_unset = isinstance(node.value, ast.Constant | ast.Name) and not any(
                isinstance(each, ast.arg) and each.arg == ast.unparse(node.value)
                for each in ast.walk(constructor.args)
            )
            if is_lambda or (is_unset and re.match(r"Callable|_?On[A-Z]", kind)):
                yield target.attr


def test_no_part_of_the_agent_waits_for_a_callback() -> None:
    may_have = re.compile(
        r"^ {8}self\.[a-z]\w*(: (Callable|_?On[A-Z])|.* = lambda)", re.MULTILINE
    ).search
    found = {
        f"{path}: {name}"
        for path, source in _sources().items()
        if path.startswith("agent/") and may_have(source)
        for name in placeholders(source)
    }
    listed = {place for places in PLACEHOLDERS.values() for place in places}
    assert not found - listed, "pass it to the constructor, in agent/wiring.py"
    assert not listed - found, "remove these from the list"


def test_agents_wiring_assigns_to_no_part() -> None:
    assigned = [
        f"{path}: {ast.unparse(node)}"
        for path in ("agent/wiring.py", "agent/api/app.py", "agent/host_loops.py", _FACTORY)
        for node in ast.walk(ast.parse(_sources()[path]))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        if ast.unparse(node.value) != "self"
    ]
    assert not assigned, "pass it to the part's constructor"


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("self.told: Callable[[], None] | None = None", True),
        ("self.told: Callable[[], tuple] = tuple", True),
        ("self.told = lambda: None", True),
        ("self.told: Callable[[], None] = given", False),
        ("self.told: int | None = None", False),
    ],
)
def test_placeholder_is_found(statement: str, is_found: bool) -> None:
    source = f"def __init__(self, given):\n {statement}"
    assert list(placeholders(source)) == ["told"] * is_found
