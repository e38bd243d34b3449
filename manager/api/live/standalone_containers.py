"""Turns a node's list of containers into rows for those that are no tasks. Pure."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

import msgspec

from shoal.model.api.hosts import StandaloneContainer
from shoal.model.objects import Node
from shoal.model.task_labels import TASK_NAME_LABEL

_PROJECT_LABEL = "com.docker.compose.project"


def standalone_containers(node: Node, listed: bytes) -> Iterator[StandaloneContainer]:
    """Yield the rows for the node's response to `GET /containers/json`."""
    for container in msgspec.json.decode(listed):
        labels = container["Labels"] or {}
        if TASK_NAME_LABEL not in labels:
            yield StandaloneContainer(
                id=container["Id"],
                name=container["Names"][0].lstrip("/"),
                node=node.id,
                node_name=node.name,
                image=container["Image"],
                state=container["State"],
                status=container["Status"],
                created_at=datetime.fromtimestamp(container["Created"], UTC),
                ports=tuple(map(_port_text, container["Ports"] or ())),
                project=labels.get(_PROJECT_LABEL, ""),
            )


def _port_text(port: Mapping[str, Any]) -> str:
    inner, address = f"{port['PrivatePort']}/{port['Type']}", port.get("IP", "")
    if not port.get("PublicPort"):
        return inner
    return f"{f'[{address}]' if ':' in address else address}:{port['PublicPort']}->{inner}"
