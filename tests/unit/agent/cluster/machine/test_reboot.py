"""Who gets an agent's request for a reboot. `systemctl` is a stand-in."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.cluster.machine import reboot_obstacles
from agent.cluster.machine.reboot import reboot_machine
from shoal.common.host.boots import SANDBOX_BOOT_FILE
from shoal.common.host.service import systemd_unit
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.file_locks import held_lock


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    made: list[tuple[str, ...]] = []
    monkeypatch.setattr(systemd_unit, "systemctl", lambda *words, **_: made.append(words))
    monkeypatch.setattr(systemd_unit, "main_pid", os.getppid)
    monkeypatch.setattr(reboot_obstacles, "_DPKG", tmp_path)
    monkeypatch.setattr(reboot_obstacles, "_LIST_INHIBITORS", ("false",))
    return made


async def test_host_of_the_machines_unit_asks_systemd(tmp_path: Path, calls: list) -> None:
    await reboot_machine(tmp_path)
    assert calls == [("reboot",)]


async def test_host_that_is_not_the_machines_unit_refuses(
    tmp_path: Path, calls: list, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(systemd_unit, "main_pid", lambda: 0)
    with pytest.raises(FailedPrecondition, match="not run by systemd"):
        await reboot_machine(tmp_path)
    assert calls == []


@pytest.mark.parametrize("name", ["lock", "lock-frontend"])
async def test_reboot_is_put_off_while_dpkgs_lock_is_held(
    tmp_path: Path, calls: list, name: str
) -> None:
    with held_lock(tmp_path / name) as pid:
        holder = rf"\(process {pid}\), which holds dpkg's lock"
        with pytest.raises(Unavailable, match=holder):
            await reboot_machine(tmp_path)
    assert calls == []
    await reboot_machine(tmp_path)
    assert calls == [("reboot",)]


@pytest.mark.usefixtures("calls")
async def test_refusal_of_systemd_may_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusal = FailedPrecondition("Transport endpoint is not connected")
    monkeypatch.setattr(systemd_unit, "systemctl", Mock(side_effect=refusal))
    with pytest.raises(Unavailable, match=str(refusal)):
        await reboot_machine(tmp_path)


async def test_sandbox_host_without_listener_never_asks_systemd(
    tmp_path: Path, calls: list
) -> None:
    (tmp_path / SANDBOX_BOOT_FILE).write_text("b1")
    with pytest.raises(FailedPrecondition, match="shoal sandbox reboot"):
        await reboot_machine(tmp_path)
    assert calls == []
