"""`shoal login` on a machine that has neither docker nor ssh."""

import json
import os
import pty
import select
import subprocess
import termios
import textwrap
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.model.access.token_format import format_token, parse_token
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


class Colleague:
    def __init__(self, cluster: Cluster, home: Path) -> None:
        self.cluster, self.home = cluster, home
        self.saved = home / ".config/shoal"
        self.environment = {"HOME": str(home), "PATH": "/nonexistent"}

    @property
    def closed(self) -> str:
        """The address of a worker, which has no user API port."""
        return self.cluster.hosts["w1"]["address"]

    def run(self, *words: str, stdin: str = "", status: int = 0) -> str:
        done = subprocess.run(
            [*self.cluster.shoal, *words],
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        assert "shoal1_e" not in done.stdout + done.stderr
        return done.stdout + done.stderr

    def as_admin(self, *words: str) -> str:
        return self.run("-H", self.cluster.hosts["m1"]["docker_host"], "access", *words)

    def issued(self, *words: str) -> str:
        assert "shoal login" in self.as_admin(*words, f"--dir={self.home}/keys")
        return (self.home / "keys/login.txt").read_text().strip()


@pytest.fixture
def ann(cluster: Cluster, tmp_path: Path) -> Iterator[Colleague]:
    colleague = Colleague(cluster, tmp_path)
    colleague.issued("add", "login-other")  # keeps the port open
    yield colleague
    colleague.as_admin("rm", "login-other")


def test_login_saves_the_cluster_until_the_user_is_removed(ann: Colleague) -> None:
    text = ann.issued("add", "login-ann", "--app", "shop")
    token = parse_token(text)
    first_is_down = format_token(replace(token, addresses=(ann.closed, *token.addresses)))
    pasted = '\ufeffLOGIN="' + "\r\n".join(textwrap.wrap(first_is_down, 72)) + '"\r\n'
    assert "as login-ann" in ann.run("login", stdin=pasted)
    assert "APP" in ann.run("ps")
    (file,) = (ann.saved / "logins").iterdir()
    assert (file.stat().st_mode | file.parent.stat().st_mode) & 0o077 == 0
    assert "shoal1_" not in (ann.saved / "clusters.json").read_text()
    ann.as_admin("rm", "login-ann")
    assert "the login of login-ann was revoked" in ann.run("ps", status=1)


@pytest.mark.slow
def test_login_that_fails_saves_nothing(ann: Colleague) -> None:
    revoked = (ann.home / "keys/login.txt").read_text()
    token = parse_token(text := ann.issued("update", "login-other", "--certificate"))
    for given, cause in (
        (revoked, "was revoked"),
        (text[:-9], "truncated"),
        ("", "is empty"),
        (format_token(replace(token, expires=datetime(2020, 1, 1, tzinfo=UTC))), "expired on"),
        (format_token(replace(token, addresses=(ann.closed,))), "no manager is available"),
    ):
        assert cause in ann.run("login", stdin=given, status=1)
    assert "history" in ann.run("login", text, status=2)
    assert "shoal registry login" in ann.run("login", "ghcr.io", "-u", "me", status=2)
    assert not ann.saved.exists()


@pytest.mark.slow
def test_login_replaces_only_the_same_user_s_login(ann: Colleague) -> None:
    key = ann.cluster.docker("m1", "info", "--format={{.Swarm.Cluster.ID}}").strip()
    with_ssh = {"name": "prod", "id": key, "nodes": [{"node_id": "a", "url": "ssh://root@a"}]}
    ann.saved.mkdir(parents=True)
    listing = ann.saved / "clusters.json"
    listing.write_text(json.dumps({"default": "prod", "clusters": [with_ssh]}))
    text = (ann.home / "keys/login.txt").read_text()
    assert "already saved" in ann.run("login", "--name=prod", stdin=text, status=1)
    assert "prod stays saved" in ann.run("login", "--name=mine", stdin=text)
    renewed = ann.issued("update", "login-other", "--certificate")
    assert "replaces your earlier login" in ann.run("login", stdin=renewed)
    first, second = json.loads(listing.read_text())["clusters"]
    assert (first["nodes"][0]["url"], second["name"]) == ("ssh://root@a", "mine")
    ann.run("cluster", "forget", "mine")
    assert not list((ann.saved / "logins").iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("pasted", ["wrapped", "longer than a terminal's line"])
def test_prompt_takes_the_whole_paste_without_echo(ann: Colleague, pasted: str) -> None:
    text = (ann.home / "keys/login.txt").read_text().strip()
    text = "\r".join(textwrap.wrap(text, 72)) if pasted == "wrapped" else " " * 5000 + text
    keyboard, terminal = pty.openpty()
    words = [*ann.cluster.shoal, "login"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    with (
        open(keyboard, "r+b", buffering=0) as screen,
        open(terminal, "rb"),
        subprocess.Popen(words, env=ann.environment, **streams) as process,
    ):
        try:
            assert b"Paste" in screen.read(4096)
            os.write(keyboard, f"{text}\r".encode())
            assert process.wait(60) == 0
        finally:
            process.kill()
        assert b"shoal1_" not in screen.read(1 << 16)
        assert termios.tcgetattr(terminal)[3] & termios.ECHO
        assert not select.select([terminal], [], [], 0)[0]  # nothing is left for the shell


@pytest.mark.slow
def test_login_learns_added_and_removed_managers(ann: Colleague) -> None:
    token = parse_token(ann.issued("update", "login-other", "--certificate", "--app", "shop"))
    first = token.addresses[:1]
    ann.run("login", stdin=format_token(replace(token, addresses=first)))

    def managers() -> list[str]:
        (cluster,) = json.loads(ann.run("cluster", "ls", "--json"))
        return sorted(cluster["Managers"])

    everyone = sorted(f"tcp://{address}:{token.port}" for address in token.addresses)
    assert managers() == everyone
    # As if the string's only manager had been demoted, and another had been added since.
    (file,) = (ann.saved / "logins").iterdir()
    file.write_text(format_token(replace(token, addresses=(ann.closed,))))
    saved = json.loads((listing := ann.saved / "clusters.json").read_text())
    earlier = [ann.closed, *first]
    saved["clusters"][0]["login"].update(addresses=earlier, contacts=earlier)
    listing.write_text(json.dumps(saved))
    assert f"warning: {ann.closed} port" in ann.run("ps")
    assert managers() == everyone
    assert "warning" not in ann.run("ps")
