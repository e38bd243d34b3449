"""The classes of which managers and agents are made. Tests replace some to add a fault."""

from collections.abc import Awaitable, Callable, Mapping

from msgspec import Struct

from agent.cluster.worker import Worker
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.service import Dispatcher
from manager.dispatcher.sessions import Sessions
from manager.store.commit import Commit


class Components(Struct, frozen=True, kw_only=True):
    """The replaceable parts of managers and agents."""

    worker: type[Worker] = Worker
    sessions: Callable[..., Sessions] = Sessions
    draining: Callable[..., DrainingUpdates] = DrainingUpdates
    dispatcher: Callable[..., Dispatcher] = Dispatcher
    duties: Mapping[str, Callable[[Commit], Awaitable[None]]] = {}


REAL = Components()
