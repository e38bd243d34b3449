"""`shoal env` and `shoal secret` on real containers."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

APP = "tuned"
COMPOSE = """
name: tuned
services:
  web:
    image: busybox:latest
    command: [sleep, "3600"]
    init: true
    environment: {URL: "db://${PASSWORD:?}@db"}
    secrets: [key]
    deploy: {update_config: {monitor: 1s}}
"""
AWKWARD = "hush $HOME ${X} 'a' \"b\" {{.Node.ID}} größe=1\nline two\n"


@pytest.fixture
def shoal(cluster: Cluster, tmp_path: Path) -> Iterator:
    def run(*words: str, stdin: str = "", status: int = 0) -> str:
        done = subprocess.run(
            [*cluster.shoal, *words],
            env={**os.environ, "DOCKER_HOST": cluster.hosts["m1"]["docker_host"]},
            cwd=tmp_path,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=240,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return (
            done.stdout if "exec" in words or "--json" in words else done.stdout + done.stderr
        )

    (tmp_path / "compose.yaml").write_text(COMPOSE)
    yield run
    run("app", "rm", APP, "--yes")


def test_settings_reach_containers_and_survive_a_rollback(cluster: Cluster, shoal) -> None:
    said = shoal("env", "import", "-", stdin="PASSWORD=hush-old # first\n")
    said += shoal("secret", "set", "key", stdin="hush-1\n")
    said += shoal("deploy")
    said += shoal("env", "set", "PASSWORD=hush-new", "--no-deploy")
    said += shoal("secret", "set", "key=hush-2", "--no-deploy")
    assert "web (pending)" in (listed := shoal("env", "ls"))
    said += shoal("env", "set", "TEXT", "--service", f"{APP}/web", stdin=AWKWARD)
    said += (rollback := shoal("rollback", APP, "1"))
    assert "version 1: variable PASSWORD, variable TEXT, secret key" in rollback
    show = 'printf "%s|%s|" "$URL" "$TEXT"; cat /run/secrets/key'
    assert shoal("exec", "web", "sh", "-c", show) == f"db://hush-new@db|{AWKWARD}|hush-2"

    prefix = f"/shoal/v1/apps/{APP}"
    paths = (
        "settings",
        "source",
        "source?generated=1",
        "source?version=1",
        "versions/1/preview",
    )
    shown = [cluster.call("m1", f"{prefix}/{path}") for path in paths]
    assert "db://${PASSWORD}@db" in shown[3]["Text"]
    values = json.loads(shoal("env", "ls", "--reveal", "--json"))
    assert [variable["Value"] for variable in values] == ["hush-new", AWKWARD]
    audit = shoal("audit", APP)
    assert "reveal" in audit
    assert "hush" not in said + listed + audit + json.dumps(shown)
