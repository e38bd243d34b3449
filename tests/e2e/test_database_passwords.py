"""The printed steps change the password of a real PostgreSQL, MariaDB and MySQL."""

import json
import os
import pty
import re
import select
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images import database_engines as engines
from tests.e2e.images import database_images as images
from tests.e2e.test_risky_changes import APP, Shell
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]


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


@pytest.mark.parametrize("engine", [engines.MARIADB, engines.MYSQL], ids=["mariadb", "mysql"])
def test_printed_steps_change_the_passwords_of_root_and_user(
    cluster: Cluster, tmp_path: Path, engine: engines.Engine
) -> None:
    engine.import_image(cluster, "m1")
    shell, client = Shell(cluster, tmp_path), engine.client.split()[0]
    accounts = {"ROOT_PASSWORD": "${PW}", "USER": "app", "PASSWORD": "${PW}"}
    shell.write(
        image=engine.service["image"],
        command=None,
        environment={f"{client.upper()}_{name}": value for name, value in accounts.items()},
        volumes=[f"data:{engine.path}"],
    )

    def run(words: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)

    def accepted(password: str) -> list[str]:
        logins = "for login in '-uroot' '-uroot -hdb' '-uapp -hdb'"
        script = f"{logins}; do {client} $login -p{password} -Ne 'SELECT 1'; done"
        return run(["exec", f"{APP}/db", "sh", "-c", script]).stdout.split()

    shell.run("env set PW=hush-old")
    try:
        shell.run("deploy")
        eventually(lambda: accepted("hush-old"), lambda found: len(found) == 3, 120, 3)
        asked = shell.run("env set PW=hush-new", status=1, typed="n\n")
        steps = re.findall(
            r"\(1\) run `shoal (.*?)`; \(2\) enter the old password, then `(.*?)`", asked
        )
        assert len(steps) == 2, asked
        for command, statement in steps:
            words = ["-H", cluster.hosts["m1"]["docker_host"], *shlex.split(command)]
            typed = {
                "assword:": "hush-old",
                "> ": f"{statement.replace('NEW', 'hush-new')} \\q",
            }
            assert "Query OK" in converse([*cluster.shoal, *words], typed)
        assert (accepted("hush-old"), accepted("hush-new")) == ([], ["1"] * 3)
    finally:
        shell.run(f"rm {APP} --volumes --yes")


def converse(command: list[str], answers: dict[str, str]) -> str:
    """Run a command on a terminal, type a line after each prompt, and return its output."""
    keyboard, terminal = pty.openpty()
    shown, streams = "", dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    with (
        open(keyboard, "r+b", buffering=0) as screen,
        subprocess.Popen(command, **streams) as process,
    ):
        os.close(terminal)
        try:
            with suppress(OSError):  # the command has closed the terminal
                while select.select([screen], [], [], 60)[0]:
                    shown += screen.read(4096).decode(errors="replace")
                    if prompt := next((text for text in answers if text in shown), ""):
                        screen.write(f"{answers.pop(prompt)}\r".encode())
        finally:
            process.kill()
    return shown
