import asyncio
import random
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from manager.ca.authority import ClusterAuthority, EtcdAuthority, Subject
from shoal.common.cluster.certificate_renewal import (
    FOLLOW_SECONDS,
    choose_renewal_time,
    follow_identity,
)
from shoal.common.pki.certificates import Role, load_chain, new_csr_pem, new_key_pem, peer_of
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore, identity_of
from shoal.model.errors import Internal, InvalidArgument, NotFound, Unauthenticated

NOW = datetime(2026, 11, 24, 12, tzinfo=UTC)
CLUSTER = "c1" * 12 + "c"
NODE = "n1" * 12 + "n"


def subject(
    node_id: str = NODE, role: Role = Role.WORKER, cluster_id: str = CLUSTER
) -> Subject:
    return Subject(node_id=node_id, role=role, cluster_id=cluster_id, addresses=("10.0.0.7",))


def make_identity(
    authority: ClusterAuthority, whom: Subject, lifetime: timedelta = timedelta(days=90)
) -> Identity:
    key_pem = new_key_pem()
    return identity_of(
        key_pem=key_pem,
        certificate_pem=authority.sign(new_csr_pem(key_pem), whom, NOW, lifetime),
        roots_pem=authority.roots_pem,
    )


@pytest.fixture(scope="module")
def authority() -> ClusterAuthority:
    return ClusterAuthority.create(NOW)


def test_saved_identity_is_loaded_again(tmp_path: Path, authority: ClusterAuthority) -> None:
    identity = make_identity(authority, subject())
    store = IdentityStore(tmp_path / "certificates")
    with pytest.raises(NotFound, match="not part of a cluster"):
        store.load()
    store.save(identity)
    assert store.load() == identity
    assert (identity.node_id, identity.role, identity.cluster_id) == (NODE, "worker", CLUSTER)
    key = store.directory / "node.key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert stat.S_IMODE(store.directory.stat().st_mode) == 0o700
    assert sorted(p.name for p in store.directory.iterdir()) == [
        "ca.crt",
        "node.crt",
        "node.key",
    ]
    store.remove()
    store.remove()
    with pytest.raises(NotFound):
        store.load()


@pytest.mark.parametrize("moved", [0, 1, 2, 3])
def test_interrupted_commit_is_finished_by_next_load(
    tmp_path: Path, authority: ClusterAuthority, moved: int
) -> None:
    old, new = make_identity(authority, subject()), make_identity(authority, subject())
    store = IdentityStore(tmp_path)
    other = IdentityStore(tmp_path / ".identity-ready")
    store.save(old)
    other.save(new)  # as if the crash came right after the commit
    for name in ("node.key", "ca.crt", "node.crt")[:moved]:
        (tmp_path / ".identity-ready" / name).rename(tmp_path / name)
    assert store.load() == new
    assert not (tmp_path / ".identity-ready").exists()


def test_crash_before_the_commit_keeps_the_old_identity(
    tmp_path: Path, authority: ClusterAuthority
) -> None:
    old, new = make_identity(authority, subject()), make_identity(authority, subject())
    store = IdentityStore(tmp_path)
    store.save(old)
    IdentityStore(tmp_path / ".identity-staged").save(new)
    assert store.load() == old
    store.save(new)
    assert store.load() == new


def test_mismatched_key_certificate_or_root_is_rejected(
    tmp_path: Path, authority: ClusterAuthority
) -> None:
    identity = make_identity(authority, subject())
    with pytest.raises(InvalidArgument, match="another key"):
        identity_of(
            key_pem=new_key_pem(),
            certificate_pem=identity.certificate_pem,
            roots_pem=identity.roots_pem,
        )
    with pytest.raises(Unauthenticated, match="not signed by a root"):
        identity_of(
            key_pem=identity.key_pem,
            certificate_pem=identity.certificate_pem,
            roots_pem=ClusterAuthority.create(NOW).roots_pem,
        )
    store = IdentityStore(tmp_path)
    store.save(identity)
    (tmp_path / "ca.crt").write_bytes(b"nothing of the kind")
    with pytest.raises(Internal, match="damaged"):
        store.load()


def test_the_key_stays_out_of_the_repr(authority: ClusterAuthority) -> None:
    assert "PRIVATE" not in repr(make_identity(authority, subject()))


def test_etcd_certificate_is_not_accepted_as_node_certificate() -> None:
    etcd = EtcdAuthority.create(NOW)
    pem = etcd.sign(new_csr_pem(new_key_pem()), subject(role=Role.MANAGER), NOW)
    with pytest.raises(Unauthenticated, match="not a node's"):
        peer_of(load_chain(pem)[0])


async def test_current_identity_notifies_of_changes(authority: ClusterAuthority) -> None:
    first, second = make_identity(authority, subject()), make_identity(authority, subject())
    current = CurrentIdentity(first)
    current.replace(second)
    assert await current.changed(first) is second
    with pytest.raises(InvalidArgument, match="this is node"):
        current.replace(make_identity(authority, subject(node_id="other")))
    assert current.get() is second


async def test_identity_saved_by_another_process_is_loaded_promptly(
    tmp_path: Path, authority: ClusterAuthority
) -> None:
    first, second, third = (make_identity(authority, subject()) for _ in range(3))
    store = IdentityStore(tmp_path)
    store.save(first)
    current = CurrentIdentity(first)
    async with asyncio.TaskGroup() as group:
        following = group.create_task(follow_identity(store, current))
        await asyncio.sleep(0.05)  # let it start waiting
        for saved in (second, third):
            seen = current.get()
            await asyncio.to_thread(IdentityStore(tmp_path).save, saved)
            async with asyncio.timeout(FOLLOW_SECONDS):
                assert await current.changed(seen) == saved
        following.cancel()


@pytest.mark.parametrize("lifetime", [timedelta(hours=1), timedelta(days=90)])
def test_renewal_falls_between_half_and_four_fifths_of_life(
    authority: ClusterAuthority, lifetime: timedelta
) -> None:
    identity = make_identity(authority, subject(), lifetime)
    chance = random.Random(7)
    spots = [(choose_renewal_time(identity, chance) - NOW) / lifetime for _ in range(200)]
    assert 0.5 <= min(spots) < 0.52
    assert 0.78 < max(spots) <= 0.8
