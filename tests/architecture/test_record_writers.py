"""Only `keyed_changes.py` creates keyed records, and only `manager/store` awaits writes."""

import ast
import re
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

MANAGER = Path(__file__).parents[2] / "manager"
UNKEYED = {
    "Cluster",
    "Config",
    "Network",
    "Node",
    "Secret",
    "Service",
    "ServiceVersion",
    "Task",
}
CREATORS = {
    "state/keyed_changes.py": "creates them for everyone else",
    "nodes/membership/cluster_init.py": "writes an empty store's first objects of all kinds",
}
OTHER_WAITERS = {
    "cluster_objects/store_writer.py": "writes users' changes; its wait has a time limit",
    "orchestration/control_loop/loop.py": "the runner of the deciders",
    "dispatcher/": "writes a node's own keys under its session, and waits for what agents saw",
    "daemon/overload.py": "waits for the revision of a read",
    "daemon/wiring.py": "waits for the election",
}


@cache
def sources():
    found = {str(path.relative_to(MANAGER)): path for path in MANAGER.rglob("*.py")}
    return {name: p.read_text() for name, p in found.items() if not name.startswith("store/")}


@cache
def return_types():
    """Return the types in the return annotations of the manager's functions, by name."""
    found = defaultdict(set)
    pattern = re.compile(r"def (\w+)\((?:(?!def ).)*?\) -> (.*?):\n", re.DOTALL)
    for source in sources().values():
        for name, annotation in pattern.findall(source):
            found[name] |= set(re.findall(r"\w+", annotation))
    return found


def _types(value, scope):
    """Return the names of the types that an expression may have, as far as annotations tell."""
    match value:
        case ast.Call(func=ast.Name(id="replace"), args=[first]):
            return _types(first, scope)
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return {name} | return_types()[name] | _types(ast.Name(name), scope)
        case ast.BoolOp(values=values):
            return set().union(*(_types(one, scope) for one in values))
        case ast.Name(id=name):
            others = [entry for entry in scope if entry[0] != name]
            return set().union(*(_types(v, others) for bound, v in scope if bound == name))
        case str(annotation):
            return set(re.findall(r"\w+", annotation))
    return set()


def _bindings(function):
    for node in ast.walk(function):
        if isinstance(node, ast.arg) and node.annotation:
            yield node.arg, ast.unparse(node.annotation)
        elif isinstance(node, ast.For):
            yield ast.unparse(node.target), node.iter
        elif isinstance(node, ast.Assign):
            yield from ((ast.unparse(target), node.value) for target in node.targets)


def record_creations(source):
    """Return the calls of `Create` whose argument is not known to be an unkeyed object."""
    return [
        ast.unparse(call)
        for top in ast.parse(source).body
        for function in (top.body if isinstance(top, ast.ClassDef) else [top])
        for call in ast.walk(function)
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "Create"
        if not UNKEYED & _types(call.args[0], list(_bindings(function)))
    ]


def test_only_one_module_creates_keyed_records():
    found = {
        name: calls
        for name, source in sources().items()
        if "Create(" in source and "shoal.model.changes" in source
        if (calls := record_creations(source))
    }
    assert found.keys() == CREATORS.keys(), f"use manager/state/keyed_changes.py: {found}"


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("Create(AppOrigin(id=key))", True),
        ("record = stored or AppOrigin(id=key); Create(replace(record, origin=origin))", True),
        ("Create(stored)", True),
        ("Create(new_claim(service, name))", True),
        ("Create(unknown)", True),
        ("Create(replace(service, spec=spec))", False),
        ("made = new_service(view, spec); Create(made)", False),
    ],
)
def test_creation_of_a_keyed_record_is_found(statement, is_found):
    source = f"def write(stored: AppOrigin | None, service: Service): {statement}"
    assert bool(record_creations(source)) == is_found


def test_only_the_store_and_the_runners_wait_for_a_revision():
    waits = re.compile(r"(memory|view)\.wait_for\(|\.wait_for\(.*revision")
    found = {
        next((place for place in OTHER_WAITERS if name.startswith(place)), name)
        for name, source in sources().items()
        if waits.search(source)
    }
    assert found == OTHER_WAITERS.keys(), "use `Commit.write`, which waits"
