"""Finds in the source code how each ID starts that a manager or a host can give a problem."""

import ast
from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

import manager
from shoal.model.api.host_problems import HostProblem
from shoal.model.api.problems import OF_HOST, Problem

COVERED_BY_THEIR_KIND = set(
    """
    backup/definitions backup/first backup/images backup/lost-images backup/passphrase
    certificate/ copy/ earlier-state floating-ip git/ ingress-path/ leader/unsteady managers
    mtu/ no-report on-host/
    on-host/admission/waiting on-host/clock/behind on-host/clock/jumped
    on-host/clock/skew on-host/container-work/ on-host/cpu/starved on-host/daemon/
    on-host/disk/ on-host/disk/full on-host/disk/stalled on-host/file/ on-host/file/damaged/
    on-host/hung/manager on-host/image-repaired/ on-host/loop/ on-host/missing-file/
    on-host/mounted-socket/ on-host/share/ on-host/store/copies-differ on-host/store/damaged
    on-host/store/unavailable on-host/store/unreadable on-host/unwatched/conmon/
    on-host/unwatched/health-checks on-host/upgrade/failed packet-loss/ reboot/needed
    reboot/paused reboot/stopped shutdown/ take-over volume/
    """.split()  # noqa: SIM905 - one ID on each line would fill a page
)
"""IDs of 0.6 and of hosts, whose kind has a row with another ID. This set may only shrink."""
ENDED_BY_A_MANAGER = {"on-host/boot/no-quorum"}
"""It ends when a manager answers, so no manager lists it, and no row could read it.

`tests/e2e/test_boot_without_quorum.py` follows its advice on the host.
"""

_PROGRAMS = ("manager", "agent", "shoal")
_STARTS = {Problem: "", HostProblem: OF_HOST}
_COMPUTED = {
    ("services", "first.problem_id"): ("service/", "image/", "registry/"),
    ("volume_backups", "identity"): ("backup/unscheduled", "backup/first"),
    ("unreachable_nodes", "defect.name"): ("packet-loss/", "mtu/"),
    ("replicated_volumes", "kind"): (
        "volume-unavailable/",
        "volume-unconfirmed/",
        "volume-one-copy/",
    ),
    ("host_reports", "report_id(node, problem)"): (OF_HOST,),
    ("retries", "self.id"): ("container-work/",),
    ("share_watch", "use.prefix"): ("share/",),
    ("damaged_files", "''"): ("file/damaged/",),
    ("stalled_copies", "identity"): (),  # the manager gives it an ID of its own
}
"""By module, the values of expressions that start an ID, but are no constants."""


def id_prefixes() -> Iterator[str]:
    """A problem that a host reports has `on-host/` before its ID, without the node."""
    root = Path(manager.__file__).parents[1]
    for path in (path for name in _PROGRAMS for path in (root / name).rglob("*.py")):
        if "Problem(" not in (text := path.read_text()):
            continue
        for node in ast.walk(ast.parse(text)):
            if not isinstance(node, ast.Call):
                continue
            if (name := ast.unparse(node.func)) not in ("Problem", "HostProblem"):
                continue
            module = import_module(".".join(path.relative_to(root).with_suffix("").parts))
            if (start := _STARTS.get(getattr(module, name))) is None:
                continue
            (identity,) = (given.value for given in node.keywords if given.arg == "id")
            found = _prefixes(_parts(identity), vars(module), path.stem)
            yield from (start + prefix for prefix in found)


def _parts(node: ast.expr) -> list[ast.expr]:
    match node:
        case ast.BinOp(left, _, right):
            return [*_parts(left), *_parts(right)]
        case ast.JoinedStr(values):
            return [part for value in values for part in _parts(value)]
        case ast.FormattedValue(value):
            return [value]
    return [node]


def _prefixes(parts: list[ast.expr], names: Mapping[str, Any], file: str) -> tuple[str, ...]:
    """Return the constant start. An ID without one fails, so that no problem is overlooked."""
    prefix = ""
    for part in parts:
        try:
            prefix += eval(ast.unparse(part), dict(names))
        except NameError:
            break
    return (prefix,) if prefix else _COMPUTED[file, ast.unparse(parts[0])]
