"""`/swarm`, and the cluster's part of `/info`, which the agent merges into its own.

Served only on nodes that are in a cluster. On other hosts, the agent handles `GET /swarm` and
`join`, and `manager.__main__` handles `init`.
"""

import zlib

import msgspec
from aiohttp import web

from manager.api.backend import Backend
from manager.api.engine.services import version_of
from manager.api.engine.wire.swarm import cluster_json, info_json, swarm_json, warnings
from manager.backup.cluster.status import overdue
from manager.cluster_objects.cluster import RotateFlags, cluster_tls
from manager.cluster_objects.networks import route_conflicts_of
from manager.state.view import View, contact_address_of
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.backups.recreation import RECREATED, Recreation
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.spec.cluster import ClusterSpec, UnlockRequest
from shoal.model.validate.cluster import raft_warnings

ALREADY_IN_SWARM = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and'
    " join another one."
)


def _for_saved_clusters(view: View) -> dict[str, object]:
    """Return what tells a client, without further requests, that its list of hosts is stale."""
    nodes = sorted((node.id, node.hostname, node.spec.role) for node in view.nodes())
    return {
        "ManagerContacts": {
            node.id: contact_address_of(view, node)
            for node in view.nodes()
            if node.manager is not None
        },
        "NodesDigest": f"{zlib.crc32(msgspec.json.encode(nodes)):08x}",
    }


class SwarmHandlers:
    """The `/swarm` handlers."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(docker_routes.SWARM_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        cluster, secrets = operations.memory.loaded_cluster(), operations.settings.secrets()
        tls_info = cluster_tls(cluster)
        return call.json(
            swarm_json(cluster, tls_info, secrets.worker_token, secrets.manager_token)
        )

    @handles(docker_routes.SWARM_INIT, docker_routes.SWARM_JOIN)
    async def refuse(self, call: Call) -> web.StreamResponse:
        raise Unavailable(ALREADY_IN_SWARM)

    @handles(docker_routes.SWARM_LEAVE)
    async def leave(self, call: Call) -> web.StreamResponse:
        """Only a node's agent can leave a cluster."""
        command = "docker swarm leave" + " --force" * call.flag("force")
        raise FailedPrecondition(f"run `{command}` on the host that should leave the cluster")

    @handles(docker_routes.SWARM_UPDATE)
    async def update(self, call: Call) -> web.StreamResponse:
        spec = await call.body(ClusterSpec)
        rotate = RotateFlags(
            worker_token=call.flag("rotateWorkerToken"),
            manager_token=call.flag("rotateManagerToken"),
            unlock_key=call.flag("rotateManagerUnlockKey"),
        )
        settings = self._backend.operations.settings
        await settings.update(spec, version_of(call), rotate)
        return call.empty(200)

    @handles(docker_routes.SWARM_UNLOCK_KEY)
    async def unlock_key(self, call: Call) -> web.StreamResponse:
        settings = (await self._backend.read(call)).settings
        if key := settings.unlock_key():
            await self._backend.operations.writer.record("swarm", "unlock-key", "")
        return call.json(UnlockRequest(unlock_key=key))

    @handles(docker_routes.SWARM_UNLOCK)
    async def unlock(self, call: Call) -> web.StreamResponse:
        await call.body(UnlockRequest)
        self._backend.operations.settings.unlock()
        return call.empty(200)

    @handles(shoal_routes.MANAGER_INFO)
    async def info(self, call: Call) -> web.StreamResponse:
        """Return the Swarm section of `docker info` and warnings, even without a quorum."""
        operations = self._backend.operations
        error = ""
        try:
            await self._backend.read(call)
        except Unavailable as refusal:
            error = str(refusal)
        cluster = operations.memory.loaded_cluster()
        nodes = list(operations.memory.nodes())
        swarm = info_json(operations.me, nodes, cluster, cluster_tls(cluster))
        if (recreation := operations.memory.keyed(Recreation, RECREATED)) is not None:
            marked = {"Recreation": recreation.mark}
            swarm |= {"Cluster": cluster_json(cluster, cluster_tls(cluster)) | marked}
        swarm |= _for_saved_clusters(operations.memory)
        if error:
            swarm |= {"Error": error}
        this_node = operations.memory.node(operations.me)
        conflicts = route_conflicts_of(operations.memory).of(
            this_node.routes if this_node is not None else ()
        )
        warned = [
            *warnings(nodes, operations.memory.store_usages),
            *(
                f"WARNING: {warning}"
                for warning in (*conflicts, *raft_warnings(cluster.spec.raft))
            ),
        ]
        if late := overdue(operations.memory, self._backend.clock.now()):
            warned.append(f"WARNING: {late}")
        return call.json_bytes(msgspec.json.encode({"Swarm": swarm, "Warnings": warned}))
