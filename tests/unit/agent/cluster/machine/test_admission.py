"""When the manager of a disk that boots in another machine may start."""

import asyncio
import json
from unittest.mock import Mock

import pytest

from agent.cluster.machine import admission as machine_admission
from agent.cluster.machine.admission import ASK_SECONDS, SILENCE_SECONDS, MachineAdmission
from shoal.common.cluster import host_addresses
from shoal.common.cluster.admitted_machine import (
    needs_admission,
    record_admission,
    record_refusal,
)
from shoal.common.host.boots import SANDBOX_BOOT_FILE
from shoal.common.host.config import HostConfig
from shoal.model.api.quorum import HostQuorum, ManagerContact, StoreState

LAN, PUBLIC, OTHER = "192.0.2.1", "198.51.100.1", "192.0.2.2"


@pytest.fixture
def boot(tmp_path, monkeypatch):
    def start(boot_id="a", hostname="m1", addresses=(LAN, PUBLIC)):
        (tmp_path / SANDBOX_BOOT_FILE).write_text(boot_id)
        links = [
            {"ifname": name, "link_type": kind, "addr_info": [{"local": ip} for ip in ips]}
            for name, kind, ips in (
                ("br-lan", "ether", addresses),
                ("wg0", "none", ["203.0.113.1"]),
                ("docker0", "ether", ["203.0.113.2"]),
            )
        ]
        listed = json.dumps(links).encode()
        monkeypatch.setattr(host_addresses, "_ip_address_show", lambda: listed)
        return HostConfig(state=str(tmp_path), run=str(tmp_path), hostname=hostname)

    return start


@pytest.mark.parametrize(
    ("machine", "waits"),
    [
        pytest.param(("b", "m1", (LAN, PUBLIC)), False, id="reboot"),
        pytest.param(("b", "m1", (LAN,)), False, id="late network"),
        pytest.param(("a", "m2", (OTHER,)), False, id="same boot"),
        pytest.param(("b", "m1", (OTHER, PUBLIC)), True, id="new address"),
        pytest.param(("b", "m2", (LAN, PUBLIC)), True, id="new hostname"),
        pytest.param(("b", "m1", ()), True, id="no network yet"),
    ],
)
def test_only_another_machine_needs_admission(boot, machine, waits):
    record_admission(boot())
    assert needs_admission(boot(*machine)) is waits


def test_missing_ip_program_only_makes_the_next_boot_wait(boot, monkeypatch, tmp_path):
    config = boot()
    monkeypatch.undo()
    monkeypatch.setenv("PATH", str(tmp_path))
    record_admission(config)
    assert not needs_admission(config)
    (tmp_path / SANDBOX_BOOT_FILE).write_text("b")
    assert needs_admission(config)


def test_node_without_a_record_needs_no_admission(boot):
    assert not needs_admission(boot())


def test_refusal_lasts_until_the_next_admission(boot):
    record_admission(boot())
    record_refusal(boot())
    assert needs_admission(boot())
    record_admission(boot())
    assert not needs_admission(boot())


@pytest.mark.parametrize("damage", ["touch", "mkdir"])
def test_damaged_record_counts_as_another_machine_until_an_admission(boot, tmp_path, damage):
    getattr(tmp_path / "machine.json", damage)()
    assert needs_admission(boot())
    record_admission(boot())
    assert not needs_admission(boot())


@pytest.fixture
def others():
    """The stores of the other managers; None for a host that answers with an error."""
    return [None, None]


@pytest.fixture
def admission(boot, others, monkeypatch):
    async def ask(own):
        return HostQuorum(
            managers=tuple(
                ManagerContact(node_id="", name="", responds=True, store=store)
                for store in (own, *others)
            )
        )

    async def inline(function, *arguments):  # virtual time would not wait for a thread
        return function(*arguments)

    monkeypatch.setattr(machine_admission.asyncio, "to_thread", inline)
    record_admission(boot())
    return MachineAdmission(boot("b", "m2"), ask)


@pytest.mark.looptime
async def test_manager_waits_for_as_long_as_the_others_are_undecided(admission):
    loop, pause = asyncio.get_running_loop(), SILENCE_SECONDS - 1
    began = loop.time()
    for number, is_admitted in enumerate((False, False, False, True), start=1):
        loop.call_later(number * pause, admission.answered, is_admitted)
    await admission.wait(on_wait := Mock())
    on_wait.assert_called_once()
    assert loop.time() - began == pytest.approx(4 * pause)


@pytest.mark.looptime
@pytest.mark.parametrize(
    ("others", "seconds"),
    [
        ([StoreState(), None], ASK_SECONDS),
        ([StoreState(), StoreState(has_quorum=True)], SILENCE_SECONDS),
        ([StoreState(), None, None, None], SILENCE_SECONDS),
        ([StoreState(damage="it is empty"), None], SILENCE_SECONDS),
        ([None, None], SILENCE_SECONDS),
    ],
)
async def test_unanswered_manager_starts_early_only_to_complete_a_quorum(admission, seconds):
    loop = asyncio.get_running_loop()
    began = loop.time()
    await admission.wait(Mock())
    assert loop.time() - began == pytest.approx(seconds)


@pytest.mark.looptime
async def test_refused_copy_stays_off_while_no_manager_answers(admission, boot):
    record_refusal(boot())
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(3 * SILENCE_SECONDS):
            await admission.wait(Mock())
