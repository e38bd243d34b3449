"""A joining host is bound to its mesh member, or gets one in exchange for a token."""

import pytest

from manager.nodes.membership.join_listener import JoiningHost
from shoal.common.pki.certificates import Role
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument
from shoal.model.mesh import MeshMember
from tests.unit.manager.api.manager_api import ME, WORKER, running_manager
from tests.unit.manager.nodes.mesh.meshed import (
    ADDRESSES,
    NEXT,
    add_mesh,
    candidate,
    member,
    registrar_of,
    together,
)


def host(address: str, source: str = "", digest: str = "d") -> JoiningHost:
    return JoiningHost(
        role=Role.WORKER,
        hostname="new",
        address=address,
        key_digest=digest,
        source=source or address,
    )


async def test_join_binds_the_member_to_one_node_however_often_it_is_sent() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        await manager.create(member("new", NEXT))
        registrar = registrar_of(manager)
        first, second = await together(registrar.register(host(NEXT)) for _ in "12")
        assert first == second == manager.memory.keyed(MeshMember, NEXT).node_id


@pytest.mark.parametrize(
    "joining",
    [host("192.0.2.7"), host(NEXT, source="192.0.2.7"), host(NEXT, source=ADDRESSES[WORKER])],
    ids=["outside the mesh", "claims a mesh address", "claims another member's address"],
)
async def test_host_that_does_not_join_from_its_own_mesh_address_is_refused(joining) -> None:
    async with running_manager() as manager:
        await add_mesh(manager, is_open=True)
        await manager.create(member("new", NEXT))
        with pytest.raises(FailedPrecondition, match="shoal node add"):
            await registrar_of(manager).register(joining)
        assert len(list(manager.memory.nodes())) == len(ADDRESSES)


async def test_member_of_a_node_cannot_become_a_second_node() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        with pytest.raises(Conflict, match=f"belongs to node {WORKER}"):
            await registrar_of(manager).register(host(ADDRESSES[WORKER]))


async def test_token_holder_is_refused_while_the_join_port_is_closed() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        with pytest.raises(FailedPrecondition, match="shoal node add"):
            await registrar_of(manager).admit(candidate("new"))


async def test_token_holders_get_distinct_addresses_from_two_managers_at_once() -> None:
    async with running_manager() as manager:
        await add_mesh(manager, is_open=True)
        registrars = registrar_of(manager), registrar_of(manager)
        answers = await together(
            registrars[number % 2].admit(candidate(f"new{number}")) for number in range(4)
        )
        assert len({answer.membership.address for answer in answers}) == 4
        assert {answer.manager for answer in answers} == {f"{ADDRESSES[ME]}:2377"}


async def test_token_holder_can_neither_redirect_a_node_nor_store_bad_input() -> None:
    async with running_manager() as manager:
        await add_mesh(manager, is_open=True)
        with pytest.raises(Conflict, match=f"belongs to node {ME}"):
            await registrar_of(manager).admit(candidate("m1", "192.0.2.7"))
        with pytest.raises(InvalidArgument, match="invalid endpoint"):
            await registrar_of(manager).admit(candidate("new", "a b"))
        assert [m.given_endpoints for m in manager.memory.all_keyed(MeshMember)] == [()] * 3
