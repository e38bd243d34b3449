"""Managers whose etcd data is damaged, or whose etcd does not run for another reason."""

import asyncio
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from manager.store.etcd import connect
from manager.store.kv import DeleteRange
from manager.store.raft_log import SNAPSHOT_ENTRIES
from shoal.common.host.host_problems import HostProblems
from shoal.model.store_health import COPIES_DIFFER
from tests.damage import store_damage
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.test_lost_hosts import running
from tests.e2e.test_restore import is_stored
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(900)]

RIGHT = "ACCOUNT=4000"


@contextmanager
def with_value(managers: int) -> Iterator[MeshCluster]:
    with running(managers, 0) as hosts:
        flags = ("-d", "--no-resolve-image", "--name=pay", "--replicas=0", "-e", RIGHT)
        hosts.docker("m1", "service", "create", *flags, "any:1")
        for host in hosts.hosts:
            eventually(store_damage.database(state(hosts, host)).read_bytes, has_value)
        yield hosts


def has_value(database: bytes) -> bool:
    return RIGHT.encode() in database


def state(hosts: MeshCluster, host: str) -> Path:
    return hosts.etcd_directory(host).parent


def value(hosts: MeshCluster, host: str) -> str:
    form = "--format={{index .Spec.TaskTemplate.ContainerSpec.Env 0}}"
    return hosts.run(host, "service", "inspect", form, "pay").stdout.strip()


def flip(directory: Path) -> None:
    assert store_damage.flip_bit(directory, RIGHT.encode())


def damage(hosts: MeshCluster, host: str, how: Callable[[Path], None]) -> None:
    hosts.sandbox("stop", host)
    how(state(hosts, host))
    hosts.sandbox("start", host)


def said(hosts: MeshCluster, host: str, *words: str) -> str:
    done = hosts.run_shoal(host, *words)
    return done.stdout + done.stderr


def await_status(hosts: MeshCluster, host: str, text: str) -> str:
    return eventually(partial(said, hosts, host, "status"), lambda out: text in out, 120, 1)


def await_reachability(hosts: MeshCluster, host: str, wanted: str) -> None:
    inspect = ("node", "inspect", "--format={{.ManagerStatus.Reachability}}", host)
    eventually(lambda: hosts.run("m3", *inspect).stdout.strip(), wanted.__eq__, pause=0.5)


def member_id(hosts: MeshCluster, host: str) -> str:
    """Return the ID of the voting member at a host's address; "" if there is none."""
    lines = hosts.etcdctl(hosts.etcd_directory("m3"), "member", "list").splitlines()
    url = f"//{hosts.hosts[host]['address']}:"
    return next((n.split(",")[0] for n in lines if url in n and n.endswith("false")), "")


def await_replaced(hosts: MeshCluster, host: str, old: str) -> None:
    eventually(partial(member_id, hosts, host), lambda new: new not in ("", old), 120, 0.5)
    assert eventually(partial(value, hosts, host), bool) == RIGHT


def set_aside(hosts: MeshCluster, host: str) -> list[Path]:
    return list(state(hosts, host).glob("damaged/*/data*"))


def test_changed_value_is_never_served_and_the_copy_is_replaced() -> None:
    with with_value(3) as hosts:
        old = member_id(hosts, "m2")
        damage(hosts, "m2", flip)
        assert eventually(partial(value, hosts, "m2"), bool, 120) == RIGHT
        await_replaced(hosts, "m2", old)
        [kept] = set_aside(hosts, "m2")
        assert b"ACCOUNT=4001" in (kept / "member/snap/db").read_bytes()
        assert str(kept) in await_status(hosts, "m1", "its content differs from that on m1, m3")

        # The regular comparison finds it while etcd runs.
        old = member_id(hosts, "m1")
        flip(state(hosts, "m1"))
        await_replaced(hosts, "m1", old)

        hosts.docker("m3", "node", "demote", "m2")
        eventually(partial(set_aside, hosts, "m2"), lambda copies: not copies)


async def outrun_the_log(directory: Path, entries: int = SNAPSHOT_ENTRIES + 500) -> None:
    """Write until a stopped member needs a snapshot, which this member must then send."""
    async with connect(directory) as kv:
        status = await kv.status()
        assert status.leader == status.member
        for _ in range(entries // 50):
            async with asyncio.TaskGroup() as group:
                for _ in range(50):
                    group.create_task(kv.txn((), (DeleteRange(b"none"),)))


def test_damage_that_a_snapshot_has_spread_outvotes_no_intact_copy() -> None:
    with with_value(3) as hosts:
        old = member_id(hosts, "m2")
        hosts.sandbox("stop", "m3")
        asyncio.run(outrun_the_log(hosts.etcd_directory("m1")))
        flip(state(hosts, "m1"))
        hosts.sandbox("start", "m3")
        assert eventually(partial(value, hosts, "m3"), bool, 120) == "ACCOUNT=4001"
        for host in hosts.hosts:
            problems = HostProblems(hosts.run_directory(host))
            eventually(problems.all, lambda all_: COPIES_DIFFER in [p.id for p in all_], 120, 1)
        assert (member_id(hosts, "m2"), value(hosts, "m2")) == (old, RIGHT)


def test_backup_is_not_taken_from_a_changed_copy(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "correct horse battery staple")
    with with_value(3) as hosts:
        assert not hosts.run_shoal("m2", "backup", str(tmp_path / "good")).returncode
        old = member_id(hosts, "m2")
        flip(state(hosts, "m2"))
        # The agent repeats the request if the repair ends soon enough.
        if not hosts.run_shoal("m2", "backup", str(tmp_path / "next")).returncode:
            assert member_id(hosts, "m2") != old
        await_replaced(hosts, "m2", old)


def test_each_kind_of_unreadable_data_is_replaced_and_only_the_last_is_kept() -> None:
    """m1 has created the cluster, so its etcd could create another one."""
    with with_value(3) as hosts:
        for how in reversed(store_damage.UNREADABLE):
            old = member_id(hosts, "m1")
            damage(hosts, "m1", how)
            await_replaced(hosts, "m1", old)
            await_reachability(hosts, "m1", "reachable")
        assert len(set_aside(hosts, "m1")) == 1


def test_member_that_returns_to_an_earlier_state_is_replaced(tmp_path: Path) -> None:
    """Its files are intact, but lack entries that it has acknowledged."""
    with with_value(3) as hosts:
        old, data = member_id(hosts, "m2"), hosts.etcd_directory("m2") / "data"
        damage(hosts, "m2", lambda _: shutil.copytree(data, tmp_path / "earlier"))
        create = ("config", "create", "later", "-")
        eventually(lambda: hosts.run("m2", *create, stdin="x"), is_stored)
        os.kill(hosts.pids("m2")["etcd"], signal.SIGSTOP)
        shutil.rmtree(data)
        shutil.move(tmp_path / "earlier", data)
        hosts.sandbox("kill", "m2", "etcd")
        await_replaced(hosts, "m2", old)
        await_status(hosts, "m1", "but it had")


def test_hanging_etcd_is_a_problem_but_is_not_replaced() -> None:
    with with_value(3) as hosts:
        old, etcd = member_id(hosts, "m2"), hosts.pids("m2")["etcd"]
        os.kill(etcd, signal.SIGSTOP)
        try:
            await_status(hosts, "m3", "m2: The manager's etcd does not work")
            await_status(hosts, "m2", "The other managers have a quorum")
            await_reachability(hosts, "m2", "unreachable")
        finally:
            os.kill(etcd, signal.SIGCONT)
        await_reachability(hosts, "m2", "reachable")
        await_status(hosts, "m3", "No problems.")
        assert (member_id(hosts, "m2"), set_aside(hosts, "m2")) == (old, [])


def test_crashing_etcd_with_intact_files_is_one_problem_and_is_not_replaced() -> None:
    with with_value(3) as hosts:
        old, blocker = member_id(hosts, "m2"), hosts.etcd_directory("m2") / "localhost:2379"
        blocker.unlink()
        blocker.mkdir()  # etcd cannot listen, as on a taken port
        hosts.sandbox("kill", "m2", "etcd")
        await_reachability(hosts, "m2", "unreachable")
        assert await_status(hosts, "m3", "m2: ").count(": m2: ") == 1
        blocker.rmdir()
        await_reachability(hosts, "m2", "reachable")
        assert (member_id(hosts, "m2"), set_aside(hosts, "m2")) == (old, [])


def test_damaged_copy_stays_until_the_others_have_a_quorum_without_it() -> None:
    with with_value(3) as hosts:
        old = member_id(hosts, "m2")
        hosts.sandbox("stop", "m1")
        damage(hosts, "m2", store_damage.zero_pages)
        await_status(hosts, "m2", "once the other managers have a quorum without it")
        hosts.sandbox("kill", "m2")  # the repair continues after a power cut
        hosts.sandbox("start", "m2")
        await_status(hosts, "m2", "once the other managers have a quorum without it")
        assert store_damage.database(state(hosts, "m2")).exists()
        hosts.sandbox("start", "m1")
        await_replaced(hosts, "m2", old)


def test_two_managers_keep_differing_copies_and_recover_from_an_unreadable_one() -> None:
    with with_value(2) as hosts:
        damage(hosts, "m2", flip)
        status = await_status(hosts, "m1", "The managers' copies of the store differ")
        assert "shoal restore --force" in status
        assert status.count("copies of the store differ") == 1
        assert (value(hosts, "m1"), value(hosts, "m2")) == (RIGHT, "ACCOUNT=4001")

        damage(hosts, "m2", store_damage.garble_database)
        await_status(hosts, "m2", "shoal cluster recover")
        hosts.sandbox("stop", "m1")
        hosts.sandbox("start", "m1")
        await_status(hosts, "m1", "the copy of the store is damaged on m2")
        done = hosts.run_shoal("m1", "cluster", "recover", "--yes")
        assert not done.returncode, done.stderr
        hosts.docker("m1", "node", "promote", "m2")
        assert eventually(partial(value, hosts, "m2"), bool) == RIGHT


def break_record(directory: Path) -> None:
    assert store_damage.flip_bit(directory, f'{RIGHT}"'.encode())


def test_only_manager_writes_again_after_its_log_was_cut() -> None:
    """Each lost entry swallows one write, so the manager's own retries would take long."""
    with with_value(1) as hosts:
        asyncio.run(outrun_the_log(hosts.etcd_directory("m1"), 4000))
        damage(hosts, "m1", store_damage.cut_log)
        update = ("node", "update", "--label-add=written=1", "m1")
        eventually(lambda: hosts.run("m1", *update).returncode, lambda status: not status, 120)
        assert value(hosts, "m1") == RIGHT
        eventually(partial(hosts.log, "m1"), lambda log: "etcd skipped writes" in log)
        await_status(hosts, "m1", "No problems.")


@pytest.mark.parametrize(
    "how", [store_damage.zero_pages, store_damage.remove_data, break_record]
)
def test_only_manager_names_the_damage_and_the_restore(
    tmp_path: Path, monkeypatch, how
) -> None:
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "correct horse battery staple")
    with with_value(1) as hosts:
        assert not hosts.run_shoal("m1", "backup", str(tmp_path / "backup")).returncode
        damage(hosts, "m1", how)
        status = await_status(hosts, "m1", "shoal restore --force")
        recover = said(hosts, "m1", "cluster", "recover", "--yes")
        directories = (f"--state={state(hosts, 'm1')}", f"--run={hosts.run_directory('m1')}")
        doctor = hosts.on("m1", *hosts.shoal, "doctor", *directories).stdout
        for text in (status, recover, doctor):
            for words in ("damaged", "shoal restore --force", "since that backup is lost"):
                assert words in " ".join(text.split())
        done = hosts.run_shoal("m1", "restore", "--force", str(tmp_path / "backup"))
        assert not done.returncode, done.stderr
        assert value(hosts, "m1") == RIGHT
        await_status(hosts, "m1", "No problems.")
