"""Finds the start of each ID that a manager can give a problem, in the source code."""

import ast
from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

import manager
from shoal.model.api.problems import Problem

COVERED_BY_THEIR_KIND = set(
    """
    backup/definitions backup/first backup/host-paths backup/images backup/lost-images
    backup/passphrase certificate/ copy/ data/ dns/ earlier-state floating-ip git/
    ingress-path/ ingress/forged-addresses leader/unsteady log-server/ managers
    memory-limits/ mtu/ no-report on-host/ packet-loss/ port/ reboot/needed
    reboot/paused reboot/stopped restore/ scheduled-update/ shutdown/ take-over
    volume/
    """.split()  # noqa: SIM905 - one ID on each line would fill a page
)
"""IDs of 0.6 whose kind has a row with another ID. This set may only shrink."""

_COMPUTED = {
    "first.problem_id": ("service/", "image/", "registry/"),
    "identity": ("backup/unscheduled", "backup/first"),
    "defect.name": ("packet-loss/", "mtu/"),
    "kind": ("volume-unavailable/", "volume-unconfirmed/", "volume-one-copy/"),
}
"""The values of expressions that start an ID, but are no constants."""


def id_prefixes() -> Iterator[str]:
    root = Path(manager.__file__).parents[1]
    for path in (root / "manager").rglob("*.py"):
        if "Problem(" not in (text := path.read_text()):
            continue
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "Problem":
                module = import_module(".".join(path.relative_to(root).with_suffix("").parts))
                if module.Problem is not Problem:
                    continue
                (identity,) = (given.value for given in node.keywords if given.arg == "id")
                yield from _prefixes(_parts(identity), vars(module))


def _parts(node: ast.expr) -> list[ast.expr]:
    match node:
        case ast.BinOp(left, _, right):
            return [*_parts(left), *_parts(right)]
        case ast.JoinedStr(values):
            return [part for value in values for part in _parts(value)]
        case ast.FormattedValue(value):
            return [value]
    return [node]


def _prefixes(parts: list[ast.expr], names: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the constant start. An ID without one fails, so that no problem is overlooked."""
    prefix = ""
    for part in parts:
        try:
            prefix += eval(ast.unparse(part), dict(names))
        except NameError:
            break
    return (prefix,) if prefix else _COMPUTED[ast.unparse(parts[0])]
