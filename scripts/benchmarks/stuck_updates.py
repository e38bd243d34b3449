"""Compare the control loop's processor time for stuck updates with an earlier release.

Each version builds the same cluster in memory, at the same moment and in a process of its own.
The figures are the milliseconds of one pass, for each reason why the new tasks get no node.
The pass follows the crash of an unrelated task, and includes all wake rules and deciders.
"""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.upgrade.versions import TODAY, Version, earlier

_PROGRAM = Path(__file__).with_name("load") / "stuck_cluster.py"


def stuck_updates(commit: str, updates: int, nodes: int, passes: int) -> dict[str, Any]:
    """Return the figures of both versions, and their ratios."""

    def measure(version: Version) -> dict[str, float]:
        command = [str(version.python), str(_PROGRAM), *map(str, (updates, nodes, passes))]
        figures: dict[str, float] = json.loads(subprocess.check_output(command))
        return figures

    with earlier(commit) as previous, ThreadPoolExecutor(2) as pool:
        today, before = pool.map(measure, (TODAY, previous))
    figures = {
        kind: {"ms": ms, "previous_ms": before[kind], "ratio": round(ms / before[kind], 3)}
        for kind, ms in today.items()
    }
    return {"previous": commit, "updates": updates, "nodes": nodes, **figures}
