"""The supervisor preloads exactly the modules that both agent and manager import."""

from collections.abc import Sequence

from scripts.shared_modules import LOG, PROGRAMS, covering_modules, imported_in_order, is_own
from shoal.supervisor.processes import Programs

_STALE = "shoal/supervisor/shared_modules.py is stale: run `make preload`"


def imported_by(modules: Sequence[str]) -> set[str]:
    return set(imported_in_order(modules))


def test_shared_modules_are_those_that_both_programs_import() -> None:
    programs = Programs()
    assert (programs.agent, programs.manager) == PROGRAMS
    agent, manager = (imported_in_order([LOG, program]) for program in PROGRAMS)
    preloaded = imported_by([LOG, *programs.shared])
    assert not set(agent).intersection(manager) - preloaded, _STALE
    assert not preloaded.difference(agent, manager), _STALE
    # Which modules of the standard library the list needs depends on the version of Python.
    fresh = covering_modules(agent, manager)
    assert list(filter(is_own, programs.shared)) == list(filter(is_own, fresh)), _STALE
