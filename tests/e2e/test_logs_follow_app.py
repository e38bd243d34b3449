"""`shoal logs` follows an app through canaries, one-off tasks, and services that change."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

TRACE = ["Traceback (most recent call last):", '  File "cart.py", line 12', "KeyError: 1"]


@pytest.fixture(scope="module")
def one(images: None) -> Iterator[Cluster]:
    found = Cluster(f"lf{os.getpid() % 100000}")
    try:
        found.up(1, 0)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


class Project:
    """An app's folder, and the user who works in it."""

    def __init__(self, cluster: Cluster, path: Path, app: str) -> None:
        self.cluster, self.path, self.app = cluster, path, app
        self.environment = {**os.environ, "DOCKER_HOST": cluster.hosts["m1"]["docker_host"]}

    def shoal(self, *words: str, status: int = 0) -> list[str]:
        """Return the lines of the output, without the padding of their prefixes."""
        done = subprocess.run(
            [*self.cluster.shoal, *words],
            cwd=self.path,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return unpadded(done.stderr if status else done.stdout)

    def deploy(self, *flags: str, **outputs: str) -> None:
        script = 'echo "$$TEXT"; exec httpd -f -p 80'
        common = {"image": "busybox", "pull_policy": "never", "init": True}
        services = {
            key: {**common, "command": ["sh", "-c", script], "environment": {"TEXT": text}}
            | ({"x-shoal-domain": f"{self.app}.test:80"} if key == "site" else {})
            for key, text in outputs.items()
        }
        document = {"name": self.app, "services": services}
        (self.path / "compose.yaml").write_text(json.dumps(document))
        self.shoal("deploy", "--yes", "--remove-orphans", *flags)

    @contextmanager
    def following(self) -> Iterator[Path]:
        output, command = self.path / "followed", [*self.cluster.shoal, "logs", "-f"]
        with (
            output.open("w") as file,
            subprocess.Popen(command, cwd=self.path, env=self.environment, stdout=file) as cli,
        ):
            try:
                eventually(output.read_text, bool)
                yield output
            finally:
                cli.terminate()


def unpadded(output: str) -> list[str]:
    parts = (line.partition(" | ") for line in output.splitlines())
    return [name.rstrip() + bar + text for name, bar, text in parts]


@pytest.mark.slow
def test_logs_have_the_canary_and_services_that_come_and_go(
    one: Cluster, tmp_path: Path
) -> None:
    shop = Project(one, tmp_path, "shop")
    shop.deploy(site="release 1", old="old line")
    shop.shoal("access", "add", "owner", "--role=viewer", "--app=shop", f"--dir={tmp_path}/key")
    owner = Project(one, tmp_path, "shop")
    owner.environment |= {
        "DOCKER_HOST": f"tcp://{one.hosts['m1']['address']}:2385",
        "DOCKER_TLS_VERIFY": "1",
        "DOCKER_CERT_PATH": str(tmp_path / "key"),
    }
    with owner.following() as output:
        shop.deploy("--canary", "50", site="ERROR release 2", old="old line")
        shop.shoal("abort", "shop")
        shop.deploy(site="release 1", new="new line")
        shop.shoal("run", "new", "echo", "one-off line")
        followed = unpadded(eventually(output.read_text, lambda text: "one-off" in text))
    canary = "site-canary.1 | ERROR release 2"
    expected = {"site.1 | release 1", "old.1 | old line", canary, "new.1 | new line"}
    assert sorted(followed[:-1]) == sorted(expected)
    for reader in (shop, owner):
        assert sorted(reader.shoal("logs", "--all")) == sorted(followed)
        assert reader.shoal("logs", "site", "--level", "error") == [canary]
        assert reader.shoal("logs", "old") == ["old.1 | old line"]
        task = json.loads(reader.shoal("logs", "new", "--grep=one-off", "--json")[0])["TaskID"]
        assert reader.shoal("logs", "shop/new", "--task", task) == followed[-1:]
        assert reader.shoal("logs", "stie", status=1)[0].endswith("did you mean site?")
    shop.shoal("rm", "shop", "--yes")
    shop.deploy(old="second app")
    assert owner.shoal("logs", "--all") == ["old.1 | second app"]
    assert "no service 'new'" in owner.shoal("logs", "shop/new", status=1)[0]


def test_logs_take_several_services_times_levels_and_context(
    one: Cluster, tmp_path: Path
) -> None:
    blog = Project(one, tmp_path, "blog")
    blog.deploy(web="\n".join(["INFO up", *TRACE, "INFO on"]), db="a\nb\nc\nd\nb", job="other")
    lines = blog.shoal("logs", "web", "db", "-n1")
    assert sorted(lines) == ["db.1 | b", "web.1 | INFO on"]
    lines = blog.shoal("logs", "--level=error", "-n1", "--since", "yesterday 18:00")
    assert lines == [f"web.1 | {text}" for text in TRACE]
    lines = blog.shoal("logs", "db.1", "job", "--grep=^b", "-B1", "--no-log-prefix")
    assert lines == ["a", "b", "--", "d", "b"]
    assert not blog.shoal("logs", "web", "--task", "x" * 25)
    assert not blog.shoal("logs", "--until", "3 days ago")
    assert blog.shoal("audit", "--since", "yesterday 18:00")[1:]
    for typed in ("wbe", "blog/wbe", "blog/wbe.1"):
        [said] = blog.shoal("logs", typed, status=1)
        assert said.split("; ")[1:] == ["did you mean web?"]
    assert "add --grep" in blog.shoal("logs", "-C2", status=1)[0]


@pytest.mark.slow
def test_follower_gets_each_line_once_across_restarts(one: Cluster, tmp_path: Path) -> None:
    wiki = Project(one, tmp_path, "wiki")
    wiki.deploy(web="started")
    with wiki.following() as output:
        for count in (2, 3):
            wiki.shoal("app", "restart", "--app", "wiki")
            eventually(output.read_text, lambda text, n=count: text.count("started") >= n)
        wiki.shoal("scale", "web=2")
        text = eventually(output.read_text, lambda text: "web.2" in text)
    assert unpadded(text) == ["web.1 | started"] * 3 + ["web.2 | started"]
