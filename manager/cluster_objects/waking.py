"""Wakes a service that is asleep. Every manager can, since it is one write to the store."""

from datetime import datetime

from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.traefik_service import proxy_tasks
from manager.state.replicas import closing, is_asleep, is_closed, rescaling
from manager.state.view import View
from shoal.common.clock import Clock
from shoal.model.changes import Group
from shoal.model.errors import PermissionDenied
from shoal.model.ids import NodeID, ServiceID


def waking(view: View, identity: ServiceID, reason: str, now: datetime) -> Group:
    """Return the changes that let a service serve again, if it sleeps or is about to."""
    service = view.service(identity)
    if service is None or not is_closed(view, service):
        return Group(())
    if not is_asleep(view, service):
        return Group(closing(view, service, now, closed=False), f"{service.spec.name} in use")
    return Group(rescaling(view, service, 1, reason, now), f"{service.spec.name} woken")


class Waker:
    """Wakes services for the agents that hold their requests."""

    def __init__(self, writer: StoreWriter, view: View, clock: Clock) -> None:
        self._writer = writer
        self._view = view
        self._clock = clock

    async def wake(self, node: NodeID, service: ServiceID) -> None:
        """Wake a service if it is asleep. It stays stopped if a user has stopped it.

        Raises:
            PermissionDenied: the node runs no Traefik, so it holds no requests.
            Unavailable: there is no quorum.
        """

        def decide() -> tuple[Group, None]:
            view = self._view
            if view.node(node) is None or all(t.node_id != node for t in proxy_tasks(view)):
                raise PermissionDenied(f"node {node} does not run the ingress")
            return waking(view, service, "a request arrived", self._clock.now()), None

        await self._writer.write(decide)
