"""A damaged file costs only its own object. Each power cut damages all kinds at once."""

import itertools
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from shoal.cli.sandbox.registry import DEFAULT_BASE
from shoal.common.linux.checked_reads import DamagedFile, read_checked
from tests.damage.file_damage import DAMAGES, RECORD_DAMAGES, put_back
from tests.e2e.cluster import ROOT
from tests.e2e.damaged_files.kinds import KINDS, Outcome, files_in, kind_of
from tests.e2e.damaged_files.used_host import UsedHost
from tests.e2e.mesh_cluster import running_mesh
from tests.polling import eventually
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

_DAMAGED = (Outcome.RESTORED, Outcome.KEPT, Outcome.ASIDE, Outcome.REBUILT, Outcome.HARMLESS)
_MAY_BE_EMPTY = {
    "object": ("shares.json", "plugin-lists.json", "endpoints.json", "dockerenv-paths.json"),
    "list": ("managers.json",),
}


def content_of(file: Path) -> bytes | None:
    try:
        return read_checked(file, bytes)
    except FileNotFoundError, DamagedFile:
        return None


class Trial:
    """One power cut that damages files, and the checks after the boot."""

    def __init__(self, host: UsedHost) -> None:
        self.host, self.state = host, host.state
        host.await_services()
        self.lost = host.docker("inspect", "-f", "{{.Id}}", "lost")
        self.volumes = set(host.docker("volume", "ls", "-q", "-fdriver=local").split())
        self.node = host.docker("info", "-f", "{{.ID}} {{.Swarm.NodeID}} {{.Swarm.NodeAddr}}")
        host.cluster.sandbox("kill", "m1")
        shutil.rmtree(self.state / "damaged", ignore_errors=True)
        names = sorted(files_in(self.state))
        assert not [name for name in names if kind_of(name) is None], "these need a row"
        self.outcomes = {name: kind_of(name).outcome for name in names}
        self.before: dict[str, tuple[bytes, int]] = {}
        self.after: dict[str, bytes | None] = {}

    def named(self, *outcomes: Outcome) -> list[str]:
        return [name for name, outcome in self.outcomes.items() if outcome in outcomes]

    def damage(self, names: Iterable[str], ways: Iterable[str]) -> None:
        for name, way in zip(names, itertools.cycle(ways)):
            file = self.state / name
            self.before[name] = file.read_bytes(), file.stat().st_mode & 0o777
            is_valid = file.name in _MAY_BE_EMPTY.get(way, ())
            RECORD_DAMAGES["null" if is_valid else way](file)
            self.after[name] = content_of(file)

    def boot(self) -> None:
        (self.state / "host.log").write_bytes(b"")
        self.host.start()
        self.host.await_services()
        assert self.node == self.host.docker(
            "info", "-f", "{{.ID}} {{.Swarm.NodeID}} {{.Swarm.NodeAddr}}"
        )

    def run(self, ways: Iterable[str]) -> None:
        record = f"containers/{self.lost}/container.json"
        self.outcomes[record] = Outcome.KEPT
        self.damage(
            [record, f"{record}.spare"], ["garbage" if "cut" in ways else next(iter(ways))]
        )
        self.damage([name for name in self.named(*_DAMAGED) if name != record], ways)
        stopped = self.host.doctor()
        assert not [n for n in self.named(Outcome.KEPT) if str(self.state / n) not in stopped]
        self.boot()
        self.check_files()
        self.check_objects()
        self.check_reports()
        log = self.host.log()
        assert "Traceback" not in log, log[log.index("Traceback") - 500 :][:6000]

    def check_files(self) -> None:
        for name in self.named(Outcome.RESTORED):
            if not name.startswith("containers/"):
                assert content_of(self.state / name) == self.before[name][0], name
        for name in self.named(Outcome.KEPT):
            assert os.path.lexists(self.state / name), name
            assert content_of(self.state / name) == self.after[name], name
        for name in self.named(Outcome.REBUILT):

            def is_repaired(name: str = name) -> bool:
                file = self.state / name
                return not os.path.lexists(file) or content_of(file) not in (
                    None,
                    self.after[name],
                )

            assert eventually(lambda name=name: (name, is_repaired()), lambda seen: seen[1])

    def check_objects(self) -> None:
        docker = self.host.docker
        eventually(
            lambda: docker("inspect", "-f", "{{.State.Status}}", "plain"), "running".__eq__
        )
        assert docker("inspect", "-f", "{{.State.Status}}", "stopped") == "exited"
        assert docker("inspect", "-f", "{{.State.Status}}", self.lost) == "dead"
        assert "is damaged" in docker("volume", "prune", "-af", check=False)
        assert (self.state / f"containers/{self.lost}/fs/upper/kept").read_text() == "kept\n"
        assert self.volumes <= set(docker("volume", "ls", "-q").split())
        assert "Outdated" in docker("volume", "inspect", "old")
        tasks = ("service", "ps", "--no-trunc", "fenced")
        eventually(lambda: docker(*tasks), lambda text: "waits for volume bound" in text)

    def check_reports(self) -> None:
        reported = [
            str(self.state / name)
            for name in self.named(Outcome.RESTORED, Outcome.KEPT, Outcome.ASIDE)
            # A container's record that is only cut has lost what a power cut can take.
            if not (name.startswith("containers/") and (self.after[name] or b"")[:2] == b"\n{")
        ]
        eventually(lambda: missing_in(self.host.problems(), reported), lambda names: not names)
        assert not missing_in(self.host.doctor(), reported)

    def undo(self) -> None:
        """Put back what Shoal cannot repair; that and deleting the rest end all reports."""
        self.host.cluster.sandbox("kill", "m1")
        for name in self.named(Outcome.KEPT, Outcome.ASIDE, Outcome.HARMLESS):
            if (self.state / name).parent.is_dir():
                put_back(self.state / name, *self.before[name])
        shutil.rmtree(self.state / "damaged")
        spares = [name for name in files_in(self.state) if name.endswith(".spare")]
        self.damage(spares, DAMAGES)
        self.boot()
        self.host.cluster.await_running("m1", "fenced", 1)
        assert "/file/" not in self.host.problems()
        for file in (self.state / name for name in spares):
            name = str(file.relative_to(self.state))
            assert not file.parent.exists() or content_of(file) not in (None, self.after[name])


def missing_in(text: str, paths: Iterable[str]) -> list[str]:
    return [path for path in paths if f"{path} is damaged" not in text]


@pytest.fixture(scope="module")
def full_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UsedHost]:
    with running_mesh(1, 1) as cluster, ExitStack() as stack:
        down = (*cluster.shoal, "sandbox", "down", "--name", cluster.name)
        stack.enter_context(watchdog(DEFAULT_BASE / cluster.name, 3000, down))
        host = UsedHost(cluster)
        host.use_basics(tmp_path_factory.mktemp("bound"))
        host.use_the_rest(tmp_path_factory.mktemp("rest"), stack)
        yield host


def test_node_starts_and_names_its_damaged_files(small_host: UsedHost) -> None:
    trial = Trial(small_host)
    trial.run(tuple(DAMAGES))
    docker = small_host.docker
    assert trial.lost not in docker("container", "prune", "-f")
    docker("rm", f"damaged-{trial.lost[:12]}")
    docker("volume", "create", "-otype=tmpfs", "-odevice=tmpfs", "bound")
    small_host.cluster.await_running("m1", "fenced", 1)
    assert "data" not in docker("volume", "prune", "-af").split()
    ended = (f"{trial.lost}/container.json", "bound/volume.json")
    eventually(small_host.problems, lambda text: not any(name in text for name in ended))


@pytest.mark.slow
def test_every_row_matches_a_file_of_a_used_host(full_host: UsedHost) -> None:
    trial = Trial(full_host)
    trial.boot()
    found = set(map(kind_of, trial.outcomes))
    assert not [kind for kind in KINDS if kind not in found and not kind.is_rare]
    assert not [kind for kind in KINDS if kind.test and not (ROOT / kind.test).is_file()]


@pytest.mark.slow
@pytest.mark.parametrize("way", [way for way in RECORD_DAMAGES if way != "list"])
def test_every_kind_of_file_costs_only_its_own_object(full_host: UsedHost, way: str) -> None:
    """The way "null" stands for "list" too: both are valid JSON of the wrong type."""
    full_host.await_copies()
    trial = Trial(full_host)
    try:
        trial.run([way])
        full_host.await_copies()
    finally:
        trial.undo()


@pytest.mark.slow
def test_ingress_floating_ip_git_and_autolock_follow_the_rule(small_host: UsedHost) -> None:
    """Apart from images and the encrypted key, they keep their data in the store."""
    with ExitStack() as stack:
        lan, app = small_host.use_the_edge(stack)
        trial = Trial(small_host)
        assert "manager/data.key.sealed" in trial.outcomes
        trial.run(tuple(RECORD_DAMAGES))
        eventually(lan.holders, bool)
        assert app.push({"index.html": "two"})["State"] == "deployed"
        eventually(app.page, "two".__eq__)
        assert not list(small_host.state.glob("manager/data.key.spare"))


@pytest.mark.slow
def test_manager_with_lost_keys_keeps_its_data_and_says_why(small_host: UsedHost) -> None:
    host, trial = small_host, Trial(small_host)
    trial.damage(["manager/data.key", "manager/data.key.spare"], ["garbage"])
    host.cluster.sandbox("start", "m1")
    eventually(host.doctor, lambda text: "data.key is damaged: it does not decrypt" in text)
    host.cluster.sandbox("kill", "m1")
    put_back(host.state / "manager/data.key", *trial.before["manager/data.key"])
    for name in ("advertise.json", "identity/node.key"):
        trial.damage([name, f"{name}.spare"], ["zeroed"])
        host.cluster.sandbox("start", "m1")
        said = f"{host.state / name} is damaged"
        for command in ("node ls", "swarm init", "swarm leave", "info"):
            assert said in host.docker(*command.split(), check=False)
        assert said in host.doctor()
        assert (
            host.docker("run", "--rm", "-vdata:/data", "busybox", "cat", "/data/kept") == "kept"
        )
        assert content_of(host.state / name) == trial.after[name]
        host.cluster.sandbox("kill", "m1")
        put_back(host.state / name, *trial.before[name])
    trial.boot()

    host.cluster.sandbox("kill", "m1")
    trial.damage(["identity/node.crt", "identity/node.key.spare"], ["cut"])
    host.cluster.sandbox("start", "m1")
    host.docker("swarm", "leave", "--force")
    host.docker("swarm", "init")
    assert set(host.docker("ps", "-a", "--format={{.Names}}").split()) == {
        "stopped",
        "lost",
        "plain",
    }
    assert trial.volumes <= set(host.docker("volume", "ls", "-q").split())
    eventually(host.problems, lambda text: "identity/" not in text)


@pytest.mark.slow
def test_running_containers_outlive_agent_that_finds_damaged_records(
    small_host: UsedHost,
) -> None:
    host, docker = small_host, small_host.docker
    host.await_services()
    docker(
        "run",
        "-d",
        "--stop-signal=KILL",
        "--name=on-lan",
        "--network=lan",
        "busybox",
        "sleep",
        "999",
    )
    (task,) = host.cluster.containers_on("m1", "web")
    others = {k: v for k, v in host.cluster.containers().items() if k != task}
    names = [name for name in files_in(host.state) if kind_of(name).outcome in _DAMAGED]
    for name in (*names, f"containers/{task}/container.json.spare"):
        DAMAGES["garbage"](host.state / name)
    agent = host.cluster.pids("m1")["agent"]
    os.kill(agent, 9)
    eventually(lambda: host.cluster.pids("m1")["agent"], lambda pid: pid not in (agent, None))
    eventually(lambda: host.cluster.run("m1", "node", "ls").returncode, lambda code: not code)
    host.await_services()
    assert docker("inspect", "-f", "{{.State.Status}}", task) == "dead"
    assert others.items() <= host.cluster.containers().items()
