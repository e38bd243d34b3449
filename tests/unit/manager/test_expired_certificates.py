"""Which nodes may rejoin after their certificate expired while they were off."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import IPAddress, SubjectAlternativeName
from msgspec import Struct
from msgspec.structs import replace

from manager.ca.authorities import Authorities
from manager.ca.authority import DEFAULT_LIFETIME, EtcdAuthority, Subject
from manager.ca.cluster_secrets import ClusterSecrets, seal_secrets
from manager.ca.rotation_steps import single_root_trust
from manager.ca.tokens import new_tokens
from manager.cluster_objects.clock_reports import ClockReports
from manager.nodes.membership.node_registrar import NodeRegistrar
from manager.nodes.membership.own_certificates import OwnCertificates
from manager.nodes.membership.secret_files import ManagerFiles
from manager.store.codec import encode
from manager.store.encryption import Sealer, new_data_key
from manager.store.keys import session_key
from manager.store.kv import Put
from manager.store.read_barrier import ReadBarrier
from shoal.common.cluster.certificate_renewal import is_valid_at
from shoal.common.cluster.join_wire import CLOCK_SECONDS, ClockRequest, signed_part
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import (
    Role,
    load_chain,
    load_key,
    new_csr_pem,
    new_key_pem,
    peer_of,
)
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore
from shoal.common.random_values import random_bytes
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied, Unauthenticated
from shoal.model.ids import ClusterID, NodeID
from shoal.model.objects import Cluster, Node, NodeSession
from shoal.model.problems.wrong_clocks import ClockSkew
from shoal.model.spec.node import NodeSpec
from tests.unit.manager.store.simulated_store import ManagerStore, simulated_store
from tests.unit.shoal.common.trusted import FixedClock, Trust

pytestmark = pytest.mark.looptime
LONG_AGO = timedelta(days=200)


class Scene(Struct):
    """A cluster's store and CA, and the manager's backend for them."""

    stored: ManagerStore
    trust: Trust
    authorities: Authorities
    joining: NodeRegistrar
    clock: FixedClock

    def expired(self, node: str = "n2", role: Role = Role.WORKER) -> Identity:
        return self.trust.identity(node, role, signed=self.trust.now - LONG_AGO)


@asynccontextmanager
async def scene(*nodes: Node) -> AsyncIterator[Scene]:
    trust, sealer, clock = Trust(), Sealer(new_data_key()), FixedClock()
    etcd = EtcdAuthority.create(trust.now)
    tokens = new_tokens(trust.authority.root, random_bytes)
    secrets = ClusterSecrets(
        ca_key=trust.authority.key_pem,
        etcd_ca_key=etcd.key_pem,
        worker_token=str(tokens.worker),
        manager_token=str(tokens.manager),
    )
    cluster = Cluster(
        id=ClusterID("c1"),
        root_ca=trust.authority.roots_pem.decode(),
        trust=single_root_trust(trust.authority.root),
        etcd_ca=etcd.roots_pem.decode(),
        sealed=seal_secrets(sealer, ClusterID("c1"), secrets),
    )
    async with simulated_store() as store:
        await store.create(cluster, *nodes)
        authorities = Authorities(store.memory, sealer)
        barrier = ReadBarrier(store.kv, store.memory.wait_for)
        joining = NodeRegistrar(
            authorities,
            store.memory,
            store.commit,
            barrier,
            clock,
            store.ids,
            "10.0.0.1:2377",
            ClockReports(),
        )
        yield Scene(store, trust, authorities, joining, clock)


def node(name: str, role: Role = Role.WORKER) -> Node:
    return Node(id=NodeID(name), spec=NodeSpec(role=role.value))


async def test_offline_node_renews_expired_certificate_with_its_key() -> None:
    async with scene(node("n2")) as there:
        expired = there.expired()
        csr = new_csr_pem(expired.key_pem)
        signed = await there.joining.renew_expired(expired.certificate_pem, csr)
        (certificate,) = load_chain(signed.certificate_pem)
        assert peer_of(certificate).node_id == "n2"
        assert certificate.not_valid_after_utc > there.clock.now() + DEFAULT_LIFETIME / 2


async def test_renewal_rejects_unknown_connected_or_foreign_nodes() -> None:
    async with scene(node("n2"), node("n3")) as there:
        session = encode(NodeSession(manager=NodeID("n1"), session="s"))
        await there.stored.kv.txn((), (Put(session_key("n3").encode(), session),))
        gone, here, mine = there.expired("n9"), there.expired("n3"), there.expired()
        stranger = Trust("c1").identity("n2", Role.WORKER)
        for identity, key, error in (
            (gone, gone.key_pem, NotFound),
            (here, here.key_pem, PermissionDenied),
            (mine, new_key_pem(), Unauthenticated),
            (stranger, stranger.key_pem, Unauthenticated),
        ):
            with pytest.raises(error):
                await there.joining.renew_expired(identity.certificate_pem, new_csr_pem(key))


async def test_manager_renews_its_own_node_and_etcd_certificates(tmp_path: Path) -> None:
    async with scene(node("n1", Role.MANAGER)) as there:
        files = ManagerFiles(HostConfig(state=str(tmp_path), run=str(tmp_path)))
        store = IdentityStore(tmp_path / "identity")
        current = CurrentIdentity(there.expired("n1", Role.MANAGER))
        subject = Subject(node_id="n1", role=Role.MANAGER, cluster_id="c1")
        short = there.trust.authority.sign(new_csr_pem(new_key_pem()), subject, there.trust.now)
        files.save_tls(certificate=short, key=b"old", roots=b"old")
        address = "10.0.0.9"
        memory = there.stored.memory
        own = OwnCertificates(
            there.authorities, memory, current, store, files, address, there.clock
        )
        await own.renew_if_needed()
        renewed = current.get()
        assert renewed.not_after > there.clock.now()
        assert store.load() == renewed
        (etcd,) = load_chain(await asyncio.to_thread(Path(files.tls.cert).read_bytes))
        assert etcd.not_valid_after_utc > there.clock.now() + timedelta(days=10 * 365)
        names = etcd.extensions.get_extension_for_class(SubjectAlternativeName).value
        assert [str(name) for name in names.get_values_for_type(IPAddress)] == [address]
        await own.renew_if_needed()
        assert current.get() is renewed, "what is valid is the agent's to renew"


async def test_manager_renews_its_certificate_from_the_future(tmp_path: Path) -> None:
    async with scene(node("n1", Role.MANAGER)) as there:
        files = ManagerFiles(HostConfig(state=str(tmp_path), run=str(tmp_path)))
        store = IdentityStore(tmp_path / "identity")
        ahead = there.trust.identity("n1", Role.MANAGER, signed=there.trust.now + LONG_AGO)
        current, memory = CurrentIdentity(ahead), there.stored.memory
        own = OwnCertificates(there.authorities, memory, current, store, files, "", there.clock)
        await own.renew_node_if_invalid()
        assert is_valid_at(store.load(), there.clock.now())


@pytest.mark.parametrize("years", [-50, 15])
def test_root_and_etcd_certificate_of_a_wrong_clock_are_valid_later(years: int) -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    wrong = now + timedelta(days=365 * years)
    authority = EtcdAuthority.create(wrong)
    subject = Subject(node_id="n1", role=Role.MANAGER, cluster_id="c1")
    (peer,) = load_chain(authority.sign(new_csr_pem(new_key_pem()), subject, wrong))
    for certificate in (authority.root, peer):
        assert certificate.not_valid_before_utc < now < certificate.not_valid_after_utc


SKEW = ClockSkew(seconds=-7300, manager="10.0.0.1")


def clock_report(there: Scene, identity: Identity, key: bytes = b"") -> ClockRequest:
    challenge = there.joining.compare_clock(ClockRequest()).challenge
    signer = load_key(key or identity.key_pem)
    return ClockRequest(
        skew=SKEW,
        challenge=challenge,
        certificate=identity.certificate_pem.decode(),
        signature=signer.sign(signed_part(SKEW, challenge), ec.ECDSA(hashes.SHA256())),
    )


async def test_repeated_clock_report_has_no_effect() -> None:
    async with scene(node("n2")) as there, scene(node("n2")) as elsewhere:
        mine, reports = there.expired(), there.joining.clock_reports
        request = clock_report(there, mine)
        for seconds, is_kept in ((0, True), (60, True), (20, False), (3600, False)):
            await asyncio.sleep(seconds)
            there.joining.compare_clock(request)
            assert bool(reports.current()) == is_kept
        fresh = replace(request, challenge=clock_report(there, mine).challenge)
        for refused in (fresh, clock_report(elsewhere, mine)):
            with pytest.raises(Unauthenticated):
                there.joining.compare_clock(refused)
        assert not reports.current()


async def test_clock_report_needs_the_key_of_a_node_of_the_cluster() -> None:
    async with scene(node("n2")) as there:
        mine, skew, report = there.expired(), SKEW, partial(clock_report, there)
        for request, error in (
            (report(mine, new_key_pem()), Unauthenticated),
            (replace(report(mine), skew=replace(skew, seconds=1)), Unauthenticated),
            (report(Trust("c1").identity("n2", Role.WORKER)), Unauthenticated),
            (report(there.expired("n9")), NotFound),
            (ClockRequest(skew=skew), InvalidArgument),
        ):
            with pytest.raises(error):
                there.joining.compare_clock(request)
        assert there.joining.compare_clock(ClockRequest()).time == there.clock.now().timestamp()
        assert there.joining.clock_reports.current() == {}
        there.joining.compare_clock(report(mine))
        (problem,) = there.joining.clock_reports.current()[NodeID("n2")]
        assert problem.title == "The clock is 2 hours behind manager 10.0.0.1"
        await asyncio.sleep(3 * CLOCK_SECONDS)
        assert there.joining.clock_reports.current() == {}
