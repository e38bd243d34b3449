"""The check of etcd's files agrees with a real etcd about which ones it can start with."""

import asyncio
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from manager.nodes.membership.integrity.data_files import find_damage
from manager.nodes.membership.integrity.digests import current_revision, digest_at
from manager.store.etcd import connect
from manager.store.kv import DeleteRange, Put
from tests.contract.conftest import ETCD_FLAGS, running_etcd
from tests.damage import store_damage
from tests.loopback import free_port

pytestmark = pytest.mark.slow

VALUE = b"ACCOUNT=4000"


async def fill(directory: Path) -> None:
    """Leave branch pages, values of many pages, deletions, a compaction and snapshots."""
    async with connect(directory) as kv:
        lease = await kv.lease_grant(3600)
        await kv.txn((), (Put(b"account", VALUE, lease.id),))
        for number in range(130):
            value = b"v" * (20_000 if number % 50 == 0 else 300)
            await kv.txn((), (Put(b"key%d" % number, value),))
        await kv.compact((await kv.txn((), (DeleteRange(b"key7"),))).revision)
        await kv.txn((), (Put(b"last", b"1"),))
        await kv.defragment()  # it also commits the database


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    state = tmp_path_factory.mktemp("state")
    (state / "etcd").mkdir()
    with running_etcd(state / "etcd", "--snapshot-count=50") as directory:
        asyncio.run(fill(directory))
    return state


@pytest.fixture
def state(killed: Path, tmp_path: Path) -> Path:
    (tmp_path / "etcd").mkdir()
    subprocess.run(["cp", "-a", killed / "etcd/data", tmp_path / "etcd"], check=True)
    return tmp_path


def snapshots(state: Path) -> list[Path]:
    return sorted(store_damage.database(state).parent.glob("*.snap"))


def remove_database(state: Path) -> None:
    store_damage.database(state).unlink()


def empty_database(state: Path) -> None:
    store_damage.database(state).write_bytes(b"")


def database_as_directory(state: Path) -> None:
    remove_database(state)
    store_damage.database(state).mkdir()


def empty_log(state: Path) -> None:
    store_damage.last_log(state).write_bytes(b"")


def flip_in_log(state: Path) -> None:
    log = store_damage.last_log(state)
    log.write_bytes(log.read_bytes().replace(VALUE, b"ACCOUNT=4001"))


def break_stored_key(state: Path) -> None:
    file = store_damage.database(state)
    file.write_bytes(file.read_bytes().replace(b"\x0c" + VALUE, b"\x7c" + VALUE))


def untouched(state: Path) -> None:
    assert len(snapshots(state)) > 1


def flip_value(state: Path) -> None:
    assert store_damage.flip_bit(state, VALUE)


def tear_last_record(state: Path) -> None:
    """As a power cut does: a frame and the start of its record, then zeros."""
    log = store_damage.last_log(state)
    end = -(-len(log.read_bytes().rstrip(b"\0")) // 8) * 8
    with log.open("r+b") as file:
        file.seek(end)
        file.write((2048).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\xf9\x0f" + b"x" * 90)


def garble_last_snapshot(state: Path) -> None:
    snapshots(state)[-1].write_bytes(random.Random(0).randbytes(500))


def remove_snapshots(state: Path) -> None:
    for snapshot in snapshots(state):
        snapshot.unlink()


@pytest.mark.parametrize(
    "how", [untouched, flip_value, tear_last_record, garble_last_snapshot, remove_snapshots]
)
def test_files_that_etcd_starts_with_pass(state: Path, how) -> None:
    how(state)
    assert find_damage(state / "etcd/data") is None
    with running_etcd(state / "etcd"):
        pass
    assert find_damage(state / "etcd/data") is None


@pytest.mark.parametrize(
    "how",
    [
        # Only a member with peers crashes on a cut log; a single one loses writes.
        *(how for how in store_damage.UNREADABLE if how is not store_damage.cut_log),
        remove_database,
        empty_database,
        database_as_directory,
        empty_log,
        flip_in_log,
        break_stored_key,
    ],
)
def test_files_that_make_etcd_crash_are_damaged(state: Path, how) -> None:
    how(state)
    assert find_damage(state / "etcd/data") is not None
    peer = f"http://127.0.0.1:{free_port()}"
    flags = (f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}")
    member = ("--name=m1", f"--initial-cluster=m1={peer}", "--initial-cluster-state=existing")
    command = (shutil.which("etcd"), "--data-dir=data", *flags, *member, *ETCD_FLAGS)
    done = subprocess.run(
        command, cwd=state / "etcd", capture_output=True, timeout=60, check=False
    )
    assert done.returncode
    assert find_damage(state / "etcd/data") is not None


def test_log_that_ends_before_the_database_is_damaged(state: Path) -> None:
    store_damage.cut_log(state)
    assert "but it had" in str(find_damage(state / "etcd/data"))


def test_random_damage_gives_a_verdict_and_no_other_error(state: Path) -> None:
    file, rng = store_damage.database(state), random.Random(1)
    intact, verdicts = file.read_bytes(), set()
    for _ in range(100):
        at = rng.randrange(len(intact) // 4096) * 4096 + rng.randrange(64)
        file.write_bytes(intact[:at] + rng.randbytes(2) + intact[at + 2 :])
        verdicts.add(find_damage(state / "etcd/data") is None)
    assert verdicts == {False, True}


def test_content_digest_changes_with_a_bit_but_not_with_a_compaction(state: Path) -> None:
    async def digests() -> tuple[str, str]:
        async with connect(state / "etcd") as kv:
            revision = await current_revision(kv)
            before = await digest_at(kv, revision, of_content=True)
            hashed = await digest_at(kv, revision, of_content=False)
            flip_value(state)
            assert await digest_at(kv, revision, of_content=False) != hashed
            flipped = await digest_at(kv, revision, of_content=True)
            assert store_damage.flip_bit(state, b"ACCOUNT=4001")
            await kv.compact(revision)
            await kv.txn((), (Put(b"later", b"1"),))
            assert await digest_at(kv, revision, of_content=True) == before
            assert await digest_at(kv, revision - 1, of_content=True) == ""
            return before, flipped

    with running_etcd(state / "etcd"):
        before, flipped = asyncio.run(digests())
    assert before != flipped
