"""Who gets an agent's request for a reboot. `systemctl` is a stand-in."""

import os
from pathlib import Path

import pytest

from agent.cluster.machine_reboot import reboot_machine
from shoal.common.host import systemd_unit
from shoal.common.host.boots import SANDBOX_BOOT_FILE
from shoal.model.errors import FailedPrecondition


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    made: list[tuple[str, ...]] = []
    monkeypatch.setattr(systemd_unit, "systemctl", lambda *words, **_: made.append(words))
    monkeypatch.setattr(systemd_unit, "main_pid", os.getppid)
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


async def test_sandbox_host_without_listener_never_asks_systemd(
    tmp_path: Path, calls: list
) -> None:
    (tmp_path / SANDBOX_BOOT_FILE).write_text("b1")
    with pytest.raises(FailedPrecondition, match="shoal sandbox reboot"):
        await reboot_machine(tmp_path)
    assert calls == []
