"""`shoal top`, `shoal df` and the disk chart name the nodes that still run 0.6."""

import json
import subprocess

import pytest

from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import take
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.release, pytest.mark.timeout(600)]


def test_old_manager_is_refused_and_old_agent_is_named(sixth: Version) -> None:
    with release_sandbox(sixth, 1, 1) as cluster:

        def run(verb: str) -> subprocess.CompletedProcess[str]:
            command = (TODAY.shoal, verb, "--json", "-H", cluster.hosts["m1"]["docker_host"])
            return subprocess.run(command, capture_output=True, text=True, check=False)

        assert "`shoal df` needs Shoal 0.7" in run("df").stderr
        take(cluster, "m1", TODAY, manager="m1")
        eventually(
            lambda: run("top").stderr, lambda text: "is down" not in text
        )  # it reconnects
        for done in map(run, ("top", "df")):
            assert done.returncode == 1
            assert "lack w1: it runs an earlier version of Shoal" in done.stderr
            assert [node["Name"] for node in json.loads(done.stdout)["Nodes"]] == ["m1"]
        charts = cluster.call("m1", "/shoal/v1/charts?minutes=2")
        assert ["disk chart lacks w1" in text for text in charts["Warnings"]] == [True]
