"""The printed steps change the password of a real PostgreSQL."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images import database_images as images
from tests.e2e.test_risky_changes import APP, Shell

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]


def test_printed_steps_change_the_password(cluster: Cluster, tmp_path: Path) -> None:
    images.import_postgres(cluster, "m1")
    shell = Shell(cluster, tmp_path)
    service = {
        "image": images.POSTGRES,
        "pull_policy": "never",
        "command": ["-c", "fsync=off"],
        "environment": {"POSTGRES_USER": "Own Er", "POSTGRES_PASSWORD_FILE": "/run/secrets/pw"},
        "secrets": ["pw"],
        "volumes": ["data:/var/lib/postgresql/data"],
        "healthcheck": {
            "test": "pg_isready -h 127.0.0.1",
            "start_period": "3m",
            "start_interval": "1s",
        },
        "deploy": {
            "placement": {"constraints": ["node.hostname==m1"]},
            "update_config": {"monitor": "1ms"},
        },
    }
    project = {"services": {"db": service}, "volumes": {"data": {}}}
    (shell.folder / "compose.yaml").write_text(json.dumps(project))

    def run(words: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)

    def accepts(password: str) -> bool:
        query = f'PGPASSWORD={password} psql -h db -U "$POSTGRES_USER" postgres -c "SELECT 1"'
        return run(["exec", f"{APP}/db", "sh", "-c", query]).returncode == 0

    shell.run("secret set pw=hush-old")
    try:
        assert "password" not in shell.run("deploy")
        asked = shell.run("secret set pw=hush-new", status=1, typed="n\n")
        assert "hush" not in asked
        assert (accepts("hush-old"), accepts("hush-new")) == (True, False)
        (step,) = re.findall(r"\(1\) run `shoal (.*?)`", asked)
        done = run(shlex.split(step), stdin="hush-new\nhush-new\n")
        assert done.returncode == 0, done.stderr
        shell.run("secret set pw=hush-new", typed="y\n")
        assert (accepts("hush-old"), accepts("hush-new")) == (False, True)
    finally:
        shell.run(f"rm {APP} --volumes --yes")
