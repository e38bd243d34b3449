"""Asks a manager to wake a service for which this node's Traefik holds a request."""

from agent.cluster.manager_calls import ask_in_turn
from agent.cluster.running_node import RunningNode
from proto import dispatcher_pb2, dispatcher_pb2_grpc
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.ids import ServiceID


async def wake_service(
    agent: RunningNode, current: CurrentIdentity, service: ServiceID
) -> None:
    """Return once the service is not asleep; its task starts later. Idempotent.

    Raises:
        Unavailable: no manager is reachable, or the cluster has no quorum.
        PermissionDenied: this node runs no Traefik.
    """
    await ask_in_turn(
        current,
        agent.manager_addresses(),
        lambda to: dispatcher_pb2_grpc.DispatcherStub(to).Wake,
        dispatcher_pb2.WakeRequest(service_id=service),
    )
