"""What a reboot waits for on a system with the real dpkg, systemd and logind."""

import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import ROOT
from tests.systems.scratch_system import ScratchSystem, scratch_system

pytestmark = [pytest.mark.root, pytest.mark.slow]

_CODE = """
from pathlib import Path
import structlog
from agent.cluster.machine.reboot_obstacles import reboot_obstacle
structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
print(reboot_obstacle(Path("/run/shoal")))
"""
OBSTACLE = f"PYTHONPATH={ROOT} {sys.executable} -c {shlex.quote(_CODE)}"
SLOW_PACKAGE = r"""
mkdir -p slow/DEBIAN; cd slow/DEBIAN
printf 'Package: slow\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n' >control
printf '#!/bin/sh\ntouch /tmp/began; until [ -e /tmp/end ]; do sleep 0.1; done\n' >postinst
chmod +x postinst; cd /tmp; dpkg-deb --build slow
"""


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScratchSystem]:
    place = tmp_path_factory.mktemp("obstacles") / "host"
    with scratch_system(Path("/"), place, systemd=True) as started:
        yield started


def test_reboot_waits_while_dpkg_installs_a_package(system: ScratchSystem) -> None:
    assert system.run(OBSTACLE) == ""
    system.run(f"{SLOW_PACKAGE}systemd-run --unit=install dpkg -i /tmp/slow.deb")
    system.until("test -e began", 60)
    pid = system.run("systemctl show --value -p MainPID install")
    assert system.run(OBSTACLE) == f"dpkg (process {pid}), which holds dpkg's lock"
    system.run("touch end")
    system.until("! systemctl is-active install", 60)
    assert system.run(OBSTACLE) == ""


@pytest.mark.parametrize(
    ("what", "mode", "blocks"),
    [("sleep:shutdown", "block", True), ("shutdown", "delay", False), ("idle", "block", False)],
)
def test_reboot_waits_only_for_an_inhibitor_that_blocks_a_shutdown(
    system: ScratchSystem, what: str, mode: str, blocks: bool
) -> None:
    system.run("systemctl start dbus.socket dbus systemd-logind")
    inhibit = f"systemd-inhibit --what={what} --mode={mode} --who=Flasher --why='new firmware'"
    found = system.run(f"{inhibit} env {OBSTACLE}")
    if blocks:
        assert found.startswith("Flasher (process ")
        assert found.endswith("), which inhibits a shutdown: new firmware")
    else:
        assert found == ""
