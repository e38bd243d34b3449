"""A wrong clock is named, and its node recovers when the clock is right again."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from shoal.common.cluster.certificate_renewal import is_valid_at
from shoal.common.pki.identity import Identity, IdentityStore
from shoal.model.problems.wrong_clocks import JUMPED
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem, doctor_of, status_of
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


class Clocks(Cluster):
    """A cluster whose hosts each read their clock's offset from a file. etcd does not."""

    def __init__(self, directory: Path) -> None:
        super().__init__(f"c{os.getpid() % 100000}")
        self._directory = directory
        self.program = directory / "shoal"
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        # libfaketime fails time.sleep if it leaves the monotonic clock alone.
        (directory / "sitecustomize.py").write_text(
            "import select, time\ntime.sleep = lambda s: select.select((), (), (), s)\n"
        )
        self.program.write_text(
            f"#!/bin/sh\nexport LD_PRELOAD={library} FAKETIME_CACHE_DURATION=1"
            f" FAKETIME_TIMESTAMP_FILE={directory}/$(hostname)"
            f" PYTHONPATH={directory}"
            " FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0\n"
            f'exec {Path(sys.executable).with_name("shoal")} "$@"\n'
        )
        self.program.chmod(0o755)
        self.set("+0d", "m1", "m2", "m3", "w1")

    def set(self, offset: str, *hosts: str) -> None:
        for host in hosts:
            (new := self._directory / "new").write_text(offset)
            new.replace(self._directory / host)

    def boot(self, *hosts: str) -> None:
        """Cut the hosts' power, and start them, also if they do not become ready."""
        for host in hosts:
            self.sandbox("kill", host)
        for host in hosts:
            command = [*self.shoal, "sandbox", "start", host, "--name", self.name]
            subprocess.run(command, capture_output=True, timeout=120, check=False)

    def identity(self, host: str) -> Identity:
        return IdentityStore(self.etcd_directory(host).with_name("identity")).load()

    def await_recovery(self) -> None:
        for host in self.hosts:
            eventually(
                lambda host=host: self.identity(host),
                lambda identity: is_valid_at(identity, SystemClock().now()),
                90,
            )
        eventually(lambda: status_of(self), lambda text: "No problems" in text, 90, pause=2)


@pytest.fixture
def clocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Clocks]:
    found = Clocks(tmp_path)
    monkeypatch.setenv("SHOAL_SANDBOX_PROGRAM", str(found.program))
    try:
        yield found
    finally:
        found.sandbox("down")


def test_wrong_clock_of_a_worker_or_the_only_manager_is_named(clocks: Clocks) -> None:
    clocks.up(1, 1)
    clocks.set("+200d", "w1")
    clocks.boot("w1")
    await_problem(clocks, "w1: The clock is 200 days ahead of manager")
    assert "The clock is 200 days ahead of manager" in doctor_of(clocks, "w1")
    clocks.set("-10m", "w1")
    await_problem(clocks, "w1: The clock is 10 minutes behind manager")
    clocks.set("+0d", "w1")
    clocks.await_recovery()

    clocks.set("-400d", "m1")
    clocks.boot("m1")
    await_problem(clocks, "m1: The clock is 400 days behind the creation of the cluster")
    clocks.set("+0d", "m1")
    clocks.await_recovery()


def test_connected_nodes_replace_certificates_from_the_future(clocks: Clocks) -> None:
    clocks.up(1, 1)
    clocks.set("+200d", "m1", "w1")
    eventually(lambda: clocks.identity("w1").not_before, lambda t: t > SystemClock().now(), 90)
    # Unless NTP confirms the machine's clock, the only manager also warns of the jump.
    eventually(
        lambda: clocks.call("m1", "/shoal/v1/problems"),
        lambda found: found is not None and all(JUMPED in one["ID"] for one in found),
        90,
        pause=2,
    )
    clocks.set("+0d", "m1", "w1")
    clocks.await_recovery()


def test_only_the_manager_with_the_wrong_clock_is_named(clocks: Clocks) -> None:
    clocks.up(3, 0)
    clocks.set("+200d", "m3")
    clocks.boot("m3")
    status = await_problem(clocks, "m3: The clock is 200 days ahead of manager")
    assert status.count("The clock is") == 1
    clocks.set("+0d", "m3")
    clocks.await_recovery()
