"""The supervisor preloads exactly the modules that both agent and manager import."""

import json
import subprocess
import sys
from collections.abc import Sequence

from shoal.supervisor.processes import Programs

_IMPORT = """
import importlib, json, sys
for module in sys.argv[1:]:
    importlib.import_module(module)
print(json.dumps(list(sys.modules)))
"""


def imported_by(modules: Sequence[str]) -> set[str]:
    command = [sys.executable, "-c", _IMPORT, *modules]
    return set(json.loads(subprocess.run(command, check=True, capture_output=True).stdout))


def test_shared_modules_are_those_that_both_programs_import() -> None:
    programs = Programs()
    agent, manager = imported_by([programs.agent]), imported_by([programs.manager])
    image = imported_by(programs.shared)
    lacking, idle = sorted(agent & manager - image), sorted(image - (agent | manager))
    assert not lacking, (
        f"SHARED_MODULES in shoal/supervisor/preload.py lacks {', '.join(lacking)}"
    )
    assert not idle, (
        f"SHARED_MODULES in shoal/supervisor/preload.py brings what nobody needs: "
        f"{', '.join(idle)}"
    )
