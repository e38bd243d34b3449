"""Commands wait for the cluster only through `shoal/cli/client/follower.py`."""

import ast
import re

import pytest

from shoal.common.host.own_files import ROOT

ALLOWED = {
    "client/follower.py": "the follower",
    "client/token_connection.py": "staggers its attempts to connect",
    "cluster/installation/remote_apt.py": "waits for apt's lock",
    "install/packages.py": "waits for apt's lock",
    "git_job/deploy.py": "begins a failed deploy anew, twice",
    "watch/watcher.py": "scans local files until Ctrl-C",
    "sandbox/boot.py": "waits for a local process",
    "sandbox/cgroups.py": "waits for local processes",
    "sandbox/processes.py": "waits for local processes",
}
"""The modules of `shoal/cli` that pause in a loop, and why that is not following."""
_PAUSE = re.compile(r"(\w+\.)?sleep\((?!0\))|[\w.]+\.pause\(\)|asyncio\.wait\(.*timeout=")


def pauses_in_a_loop(source: str) -> bool:
    loops = (ast.While, ast.For, ast.AsyncFor)
    return any(
        isinstance(node, ast.Call) and _PAUSE.match(ast.unparse(node))
        for loop in ast.walk(ast.parse(source))
        if isinstance(loop, loops)
        for node in ast.walk(loop)
    )


def test_only_the_follower_pauses_between_requests() -> None:
    found = {
        str(path.relative_to(ROOT / "shoal/cli"))
        for path in (ROOT / "shoal/cli").rglob("*.py")
        if re.search(r"sleep\(|pause\(|asyncio\.wait\(", source := path.read_text())
        and (pauses_in_a_loop(source) or "Pace(" in source)
    }
    assert found == ALLOWED.keys(), "poll with `Follower`"


@pytest.mark.parametrize(
    "pause",
    ["await asyncio.sleep(1)", "await pace.pause()", "await asyncio.wait(x, timeout=1)"],
)
def test_new_waiting_loop_is_detected(pause: str) -> None:
    assert pauses_in_a_loop(f"async def wait():\n  while await is_busy():\n    {pause}")
