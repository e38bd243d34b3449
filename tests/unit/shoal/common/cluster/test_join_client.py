"""Joining over real HTTPS: which nodes are admitted, and which managers are trusted."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import wraps

import pytest

from manager.ca.tokens import new_tokens
from manager.nodes.membership import join_listener
from manager.nodes.membership.join_listener import Limits
from shoal.common.aio.rate_limit import Rate
from shoal.common.cluster.join_client import (
    JoiningHost,
    MeshRequired,
    contact_manager,
    has_mesh,
    join,
    renew_expired,
    request_membership,
)
from shoal.common.cluster.join_token import JoinToken
from shoal.common.pki.certificates import Role, new_key_pem
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.tls import joining_context
from shoal.common.random_values import random_bytes
from shoal.model.api.mesh import MeshCandidate
from shoal.model.errors import (
    Internal,
    InvalidArgument,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from tests.unit.manager.join_listener import FakeBackend, RunningListener, running_listener
from tests.unit.shoal.common.trusted import Trust

NEWCOMER = JoiningHost(hostname="host2")


Test = Callable[..., Awaitable[None]]


def with_door(test: Test) -> Test:
    """Pass the test a listener started in its own task: a TaskGroup cannot span a fixture."""

    @wraps(test)
    async def run(**given: object) -> None:
        async with asyncio.timeout(20), running_listener(FakeBackend(Trust())) as door:
            await test(door, **given)

    signature = inspect.signature(test)
    rest = [value for name, value in signature.parameters.items() if name != "door"]
    vars(run)["__signature__"] = signature.replace(parameters=rest)
    return run


@pytest.mark.parametrize("role", Role)
@with_door
async def test_join_token_determines_node_role(door: RunningListener, role: Role) -> None:
    token = getattr(door.backend.tokens, role.value)
    key_pem = new_key_pem()
    joined = await join(door.manager, str(token), NEWCOMER, key_pem)
    assert (joined.identity.role, joined.identity.cluster_id) == (role, "c1")
    assert joined.identity.key_pem == key_pem
    assert joined.managers == ("10.0.0.1:2377",)
    (applicant,) = door.backend.nodes.values()
    assert (applicant.hostname, applicant.address) == ("host2", "127.0.0.1")
    assert applicant.availability == "active"


@with_door
async def test_joining_node_address_and_availability_reach_the_manager(
    door: RunningListener,
) -> None:
    said = JoiningHost(hostname="host2", address="10.0.0.7", availability="drain")
    await join(door.manager, str(door.backend.tokens.worker), said, new_key_pem())
    (applicant,) = door.backend.nodes.values()
    assert (applicant.address, applicant.availability) == ("10.0.0.7", "drain")


@with_door
async def test_rejoin_with_same_key_keeps_node_id(
    door: RunningListener,
) -> None:
    token, key_pem = str(door.backend.tokens.worker), new_key_pem()
    first = await join(door.manager, token, NEWCOMER, key_pem)
    again = await join(door.manager, token, NEWCOMER, key_pem)
    other = await join(door.manager, token, NEWCOMER, new_key_pem())
    assert first.identity.node_id == again.identity.node_id != other.identity.node_id


@with_door
async def test_token_with_wrong_secret_is_rejected(door: RunningListener) -> None:
    wrong = JoinToken(digest=door.backend.tokens.worker.digest, secret="0" * 25)
    with pytest.raises(Unauthenticated, match="A valid join token is necessary"):
        await join(door.manager, str(wrong), NEWCOMER, new_key_pem())
    assert not door.backend.nodes


@with_door
async def test_mesh_address_is_needed_first_and_given_only_for_a_valid_token(
    door: RunningListener,
) -> None:
    token = door.backend.tokens.worker
    assert not await has_mesh(door.manager, str(token))
    door.backend.subnet = "10.0.0.0/22"
    assert await has_mesh(door.manager, str(token))
    with pytest.raises(MeshRequired):
        await join(door.manager, str(token), NEWCOMER, new_key_pem())
    contact, candidate = (
        await contact_manager(door.manager, token),
        MeshCandidate(public_key="k", name="n"),
    )
    with pytest.raises(Unauthenticated, match="A valid join token is necessary"):
        await request_membership(
            contact, JoinToken(digest=token.digest, secret="0" * 25), candidate
        )
    answer = await request_membership(contact, token, candidate)
    assert answer.membership.own_peer.public_key == "k"
    assert not door.backend.nodes


@with_door
async def test_old_token_is_rejected_after_rotation(door: RunningListener) -> None:
    older = door.backend.tokens
    door.backend.tokens = new_tokens(door.backend.trust.authority.root, random_bytes)
    with pytest.raises(Unauthenticated, match="A valid join token is necessary"):
        await join(door.manager, str(older.manager), NEWCOMER, new_key_pem())


@with_door
async def test_token_for_another_ca_is_never_sent(door: RunningListener) -> None:
    wrong = JoinToken(digest="0" * 50, secret=door.backend.tokens.worker.secret)
    with pytest.raises(Unauthenticated, match="remote CA does not match fingerprint"):
        await join(door.manager, str(wrong), NEWCOMER, new_key_pem())
    assert not door.backend.told


@with_door
async def test_token_is_not_sent_to_impostor_with_its_own_ca(door: RunningListener) -> None:
    token = str(door.backend.tokens.manager)
    async with running_listener(FakeBackend(Trust())) as impostor:
        with pytest.raises(Unauthenticated, match="does not match fingerprint"):
            await join(impostor.manager, token, NEWCOMER, new_key_pem())
        assert not impostor.backend.told


@with_door
async def test_token_is_not_sent_to_impostor_serving_the_real_root(
    door: RunningListener,
) -> None:
    token = str(door.backend.tokens.manager)
    fake = FakeBackend(Trust())
    fake.roots += door.backend.roots
    async with running_listener(fake) as impostor:
        with pytest.raises(Unauthenticated, match="cannot prove that it belongs to the"):
            await join(impostor.manager, token, NEWCOMER, new_key_pem())
        assert not impostor.backend.told


@with_door
async def test_token_is_not_sent_to_worker_posing_as_manager(door: RunningListener) -> None:
    token, trust = str(door.backend.tokens.manager), door.backend.trust
    fake = FakeBackend(trust)
    async with running_listener(fake, trust.current("n9", Role.WORKER)) as impostor:
        with pytest.raises(Unauthenticated, match="Hostname mismatch"):
            await join(impostor.manager, token, NEWCOMER, new_key_pem())
        assert not impostor.backend.told


@with_door
async def test_server_errors_keep_their_type_and_fields(door: RunningListener) -> None:
    token = str(door.backend.tokens.worker)
    bad = JoiningHost(hostname="host2", address="example.com")
    with pytest.raises(InvalidArgument, match="not an IP address") as caught:
        await join(door.manager, token, bad, new_key_pem())
    assert caught.value.field == "AdvertiseAddr"
    door.backend.error = Unavailable("no quorum", retry_after=2.5)
    with pytest.raises(Unavailable, match="no quorum") as late:
        await join(door.manager, token, NEWCOMER, new_key_pem())
    assert late.value.retry_after == 2.5
    door.backend.error = ZeroDivisionError("secret")
    with pytest.raises(Internal, match="see the manager's log"):
        await join(door.manager, token, NEWCOMER, new_key_pem())
    with pytest.raises(InvalidArgument, match="SWMTKN-1-"):
        await join(door.manager, "token", NEWCOMER, new_key_pem())


async def test_rate_limited_client_gets_a_retry_time(monkeypatch) -> None:
    monkeypatch.setattr(join_listener, "monotonic", lambda: 0.0)
    limits = Limits(rate=Rate(burst=3, per_second=0.1))
    async with running_listener(FakeBackend(Trust()), limits=limits) as made:
        token = str(made.backend.tokens.worker)
        await join(made.manager, token, NEWCOMER, new_key_pem())
        with pytest.raises(ResourceExhausted, match=r"from 127\.0\.0\.1; try again in 10 s"):
            await join(made.manager, token, NEWCOMER, new_key_pem())
        monkeypatch.setattr(join_listener, "monotonic", lambda: 20.0)
        await join(made.manager, token, NEWCOMER, new_key_pem())


@with_door
async def test_unreachable_or_non_tls_server_is_unavailable(door: RunningListener) -> None:
    token = str(door.backend.tokens.worker)
    with pytest.raises(Unavailable, match=r"cannot reach the manager at 127\.0\.0\.1:2"):
        await join("127.0.0.1:1", token, NEWCOMER, new_key_pem())
    with pytest.raises(Unavailable, match=r"cannot reach the manager at a\.\.invalid"):
        await join("a..invalid", token, NEWCOMER, new_key_pem())

    async def plain(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 mail.example.com\r\n")
        writer.close()

    async with await asyncio.start_server(plain, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(Unavailable, match=r"TLS handshake|cannot reach"):
            await join(f"127.0.0.1:{port - 1}", token, NEWCOMER, new_key_pem())


@pytest.mark.parametrize(
    ("answer", "kind", "sentence"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", Internal, "unknown format"),
        (b"HTTP/1.1 404 No\r\nContent-Length: 2\r\n\r\nno", Internal, "the joining port"),
        (
            b'HTTP/1.1 200 OK\r\nContent-Length: 28\r\n\r\n{"roots":"x","agent_port":1}',
            Internal,
            "root certificate cannot be read",
        ),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b" " * 300_000, Unavailable, "too long"),
        (
            b"HTTP/1.1 302 Go\r\nLocation: /v1/roots\r\nContent-Length: 0\r\n\r\n",
            Internal,
            "302",
        ),
        (b"", Unavailable, "cannot reach"),
    ],
)
async def test_malformed_responses_give_clear_errors(
    answer: bytes, kind: type[Exception], sentence: str
) -> None:
    trust = Trust()

    async def speak(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    context = joining_context(CurrentIdentity(trust.identity()))
    async with await asyncio.start_server(speak, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        token = new_tokens(trust.authority.root, random_bytes).worker
        with pytest.raises(kind, match=sentence):
            await join(f"127.0.0.1:{port - 1}", str(token), NEWCOMER, new_key_pem())


@with_door
async def test_expired_certificate_is_renewed_with_the_same_key(door: RunningListener) -> None:
    trust = door.backend.trust
    expired = trust.identity("n7", Role.WORKER, signed=trust.now - timedelta(days=200))
    assert expired.not_after < trust.now
    revived = await renew_expired(door.manager, expired)
    assert (revived.node_id, revived.role, revived.key_pem) == ("n7", "worker", expired.key_pem)
    assert revived.not_after > trust.now
