"""What 0.5.0 has run, made or backed up gets no `/.dockerenv` unasked."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.test_service_volumes import SLEEPER
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]

LOOK = ("sh", "-c", "test -e /.dockerenv && echo with || echo without")
WARNING = "gets no /.dockerenv"


class Site:
    """The manager `m1`, on which all tasks run, and the paused worker `w1`."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder

    def shoal(self, *words: str) -> str:
        return shoal(self.cluster, "m1", *words)

    def docker(self, *words: str) -> str:
        done = self.cluster.run("m1", *words)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def compose(self, *words: str) -> str:
        host = f"--host={self.cluster.hosts['m1']['docker_host']}"
        command = (tool("docker-compose"), host, "-pblog", f"-f{self.folder}/compose.yml")
        return subprocess.check_output((*command, *words), stderr=subprocess.STDOUT, text=True)

    def deploy(self, app: str, **services: dict[str, Any]) -> str:
        sources = (m.partition(":")[0] for s in services.values() for m in s.get("volumes", ()))
        volumes = {name: {"name": name} for name in sources if name[0] not in "./"}
        document = {
            "services": {name: SLEEPER | own for name, own in services.items()},
            "volumes": volumes,
        }
        (file := self.folder / "compose.yaml").write_text(json.dumps(document))
        return self.shoal("deploy", f"--name={app}", "--yes", "-f", str(file))

    def marked(self, app: str) -> set[str]:
        """Return the app's services of which a running task has the file."""
        listing = ("ps", f"--filter=name=^{app}_", "--format={{.Names}}")
        names = eventually(lambda: self.docker(*listing).split(), bool)
        found = (name for name in names if self.docker("exec", name, *LOOK).strip() == "with")
        return {name.removeprefix(f"{app}_").partition(".")[0] for name in found}

    def run(self, *flags: str) -> str:
        return self.docker("run", "--rm", *flags, "busybox", *LOOK)


@pytest.fixture
def site(fifth: Version, tmp_path: Path) -> Iterator[Site]:
    with release_sandbox(fifth, 1, 1) as cluster:
        cluster.load("busybox-latest")
        cluster.docker("m1", "node", "update", "--availability=pause", "w1")
        yield Site(cluster, tmp_path)


def test_services_and_containers_of_the_release_never_gain_the_file(site: Site) -> None:
    (site.folder / "uploads").mkdir()
    (site.folder / "uploads/seed").touch()
    (path := site.folder / "on-host").mkdir()
    old: dict[str, dict[str, Any]] = {
        "plain": {},
        "db": {"volumes": ["rows:/data"]},
        "pinned": {"volumes": [f"{path}:/data"]},
        "bound": {"volumes": ["./uploads:/data"]},
    }
    site.deploy("shop", **old)
    site.shoal("exec", "shop/bound", "touch", "/data/photo")
    site.docker("run", "-d", "--name=lone", "--stop-signal=KILL", "busybox", "sleep", "9999")
    containers = site.cluster.containers()

    upgrade_directly(site.cluster)
    assert "No changes" in (said := site.deploy("shop", **old))
    assert WARNING not in said
    assert containers.items() <= site.cluster.containers().items()
    site.docker("restart", "lone")
    assert site.docker("exec", "lone", *LOOK).strip() == "without"

    edited = {name: own | {"environment": ["A=1"]} for name, own in old.items()}
    assert WARNING not in site.deploy("shop", **edited, added={})
    assert site.marked("shop") == {"added"}
    assert "without" in site.shoal("run", "shop/plain", *LOOK).split()
    assert "with" in site.shoal("run", "shop/added", *LOOK).split()
    site.shoal("rollback", "shop", "--yes")
    site.shoal("scale", "shop/plain=2")
    site.deploy("shop", **old | {"plain": {"deploy": {"mode": "global"}}})  # it is recreated
    assert site.marked("shop") <= {"added"}

    site.shoal("rm", "shop", "--yes")
    said = site.deploy("shop", **old)
    assert site.marked("shop") == {"plain"}
    for name in ("db", "pinned", "bound"):
        assert f"service {name} {WARNING}" in said
    asking = old["db"] | {"labels": {"shoal.dockerenv": "true"}}
    assert WARNING not in site.deploy("shop", **old | {"db": asking})
    assert site.marked("shop") == {"plain", "db"}


def test_volumes_and_backups_of_the_release_keep_the_file_away(site: Site) -> None:
    tool("restic")
    archive, place = str(site.folder / "archive"), str(site.folder / "backups")
    db = {"volumes": ["rows:/data"]}
    site.deploy("shop", db=db, web={})
    site.shoal("exec", "shop/db", "touch", "/data/row")
    site.shoal("backup", "schedule", "@yearly", "--to", place, "--volumes")
    site.shoal("app", "backup", "shop")
    site.docker("run", "--rm", "-v", "old:/data", "busybox", "touch", "/data/row")
    site.shoal("volume", "backup", "old", archive)
    upgrade_directly(site.cluster)

    assert site.run("-v", "new:/a").split() == ["with"]
    said = site.run("-v", "new:/a", "-v", "old:/b", "-v", "copy:/c")
    assert said.startswith("without")
    assert f"{WARNING}, because volume old" in said
    assert site.run("-v", "copy:/c").startswith("without")
    assert site.run("-v", "old:/b", "-l", "shoal.dockerenv=true").split() == ["with"]
    site.shoal("volume", "restore", "restored", archive)
    assert site.run("-v", "restored:/a").startswith("without")
    create = ("service", "create", "-d", "--no-resolve-image", "--replicas=0", "--name=api")
    assert WARNING in site.docker(*create, "--mount=source=old,target=/a", "busybox")

    site.shoal("rm", "shop", "--volumes", "--yes")
    assert WARNING in site.shoal("app", "restore", "shop", "--deploy", "--yes")
    assert not site.marked("shop")

    own = ["own:/own", "cache:/cache"]
    site.deploy("blog", web={"volumes": own}, idle={})
    said = site.deploy(
        "blog", web={"volumes": [*own, "old:/old"]}, idle={"volumes": ["old:/old"]}
    )
    assert f"service idle {WARNING}" in said
    assert f"service web {WARNING}" not in said
    assert site.marked("blog") == {"web"}
    assert WARNING in site.shoal("volume", "restore", "own", archive, "--force", "--yes")
    eventually(lambda: site.cluster.running("m1", "blog_web"), bool)
    assert not site.marked("blog")


def test_host_paths_of_the_release_keep_the_file_away(site: Site) -> None:
    paths = {name: site.folder / name for name in ("run", "compose", "stack", "bound", "new")}
    for path in paths.values():
        path.mkdir()
    for name in ("compose", "stack"):
        service = SLEEPER | {"volumes": [f"{paths[name]}:/data"]}
        (site.folder / f"{name}.yml").write_text(json.dumps({"services": {"db": service}}))
    stack = ("stack", "deploy", "-d", "--resolve-image=never", f"-c{site.folder}/stack.yml")
    bound = ("volume", "create", "-otype=none", "-oo=bind", f"-odevice={paths['bound']}")
    system = ("-v/etc/passwd:/a", f"-v{site.cluster.run_directory('m1')}/docker.sock:/b")
    site.compose("up", "-d")
    site.docker(*stack, "wiki")
    site.docker(*bound, "bound")
    site.docker("create", "--name=lone", f"-v{paths['run']}:/data", *system, "busybox")
    site.docker("create", "--name=other", "-vbound:/data", f"-v{paths['new']}:/n:ro", "busybox")
    site.cluster.await_running("m1", "wiki_db", 1)
    upgrade_directly(site.cluster)

    site.docker("rm", "lone", "other")
    site.docker("volume", "rm", "bound")
    site.compose("down")
    site.docker("stack", "rm", "wiki")
    eventually(
        lambda: site.docker("ps", "-aq") + site.docker("network", "ls"), _is_without_wiki
    )
    site.cluster.kill_agent("m1")

    said = site.run(f"-v{paths['run']}:/data")
    assert said.startswith("without")
    assert f"{WARNING}, because host path {paths['run']}" in said
    assert site.run(f"-v{paths['run']}:/data", "-lshoal.dockerenv=true").split() == ["with"]
    assert site.run(f"-v{paths['new']}:/data", *system).split() == ["with"]
    site.docker(*bound, "bound")
    assert site.run("-vbound:/data").startswith("without")
    assert WARNING in site.compose("up", "-d")
    assert site.docker("exec", "blog-db-1", *LOOK).strip() == "without"
    site.docker(*stack, "wiki")  # it prints no warning of a new service
    assert not site.marked("wiki")
    assert WARNING in site.deploy("moved", db={"volumes": [f"{paths['compose']}:/data"]})
    assert not site.marked("moved")
    create = ("service", "create", "-d", "--no-resolve-image", "--replicas=0", "--name=api")
    mount = f"--mount=type=bind,source={paths['stack']},target=/a"
    assert WARNING in site.docker(*create, mount, "busybox")


def _is_without_wiki(listing: str) -> bool:
    return listing.startswith("NETWORK") and "wiki" not in listing
