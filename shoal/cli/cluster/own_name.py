"""The name that a cluster keeps in a label of its spec, for other admins' machines."""

import sys
from typing import Any

from shoal.cli.client.api import Client
from shoal.cli.cluster.nodes import ObjectVersion
from shoal.common.error_text import printable
from shoal.model.api.routes.docker_routes import SWARM_INSPECT, SWARM_UPDATE
from shoal.model.errors import ClusterError
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.cluster import NAME_LABEL


class Swarm(SwarmJSON, frozen=True, kw_only=True):
    """`spec` is sent back as it is, with the fields of a newer version."""

    version: ObjectVersion
    spec: dict[str, Any]

    async def update(self, client: Client, **changed: object) -> None:
        query = {"version": str(self.version.index)}
        await client.send("POST", SWARM_UPDATE.path(), body=self.spec | changed, query=query)


async def store_name(client: Client, name: str, *, replaces: bool = False) -> None:
    """Name a cluster that has no name. The cluster works without one, so a failure warns."""
    try:
        swarm = await client.get(SWARM_INSPECT.path(), Swarm)
        labels = swarm.spec.get("Labels") or {}
        if replaces or not labels.get(NAME_LABEL):
            await swarm.update(client, Labels=labels | {NAME_LABEL: name})
    except ClusterError as error:
        warning = (
            f"warning: the cluster has not stored its name: {error}. To try again, run `shoal"
            f" cluster connect USER@MANAGER --name {name}`"
        )
        print(printable(warning), file=sys.stderr)
