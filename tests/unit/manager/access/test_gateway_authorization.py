"""A manager whose memory may be stale forwards no write and no shell of a removed user."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from manager.access.sessions import Principal
from manager.api.gateway.authorization import Client, Gateway
from manager.store import keys
from manager.store.kv import DeleteRange
from manager.store.read_barrier import NO_LEADER
from shoal.common.engine_http.client_request import Request
from shoal.model.access.api import Role
from shoal.model.access.records import User
from shoal.model.errors import Unauthenticated, Unavailable
from tests.unit.manager.api.manager_api import Manager, running_manager

pytestmark = pytest.mark.looptime

ADMIN = User(id=User.id_for("ada"), name="ada", role=Role.ADMIN)
WRITE = Request("DELETE", "/services/web")
SHELL = Request("GET", "/containers/web/attach/ws", upgrade="websocket")


class SignedIn:
    """An admin's session on a gateway that records the requests that it forwards."""

    def __init__(self, manager: Manager) -> None:
        sessions = manager.backend.access.sessions
        token = sessions.start(Principal.of(ADMIN))
        self._client = Client(lambda: sessions.check(token).principal, "dashboard", "", Mock())
        self.forward = Mock(return_value=nullcontext())
        self._gateway = Gateway(manager.backend.access, Mock(send=self.forward), Mock())

    async def send(self, request: Request) -> None:
        async with self._gateway.send(self._client, request):
            pass


@pytest.mark.parametrize("sent", [WRITE, SHELL], ids=["write", "shell"])
async def test_partitioned_manager_forwards_no_request_of_a_removed_user(sent: Request) -> None:
    async with running_manager() as manager:
        await manager.create(ADMIN)
        admin = SignedIn(manager)
        await admin.send(sent)

        manager.kv.reachable = False
        manager.etcd.txn((), (DeleteRange(keys.object_key(ADMIN).encode()),), ())
        with pytest.raises(Unavailable, match=NO_LEADER):
            await admin.send(sent)

        manager.kv.reachable = True
        assert manager.memory.keyed(User, ADMIN.name), "memory must still be stale"
        with pytest.raises(Unauthenticated):
            await admin.send(sent)
        admin.forward.assert_called_once()


async def test_partitioned_manager_forwards_reads() -> None:
    async with running_manager() as manager:
        await manager.create(ADMIN)
        admin = SignedIn(manager)
        manager.kv.reachable = False
        await admin.send(Request("GET", "/services"))
        admin.forward.assert_called_once()
