"""Turns a node's list of containers into rows for those that are no tasks. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec

from shoal.model.api.hosts import StandaloneContainer
from shoal.model.formats.addresses import bracketed
from shoal.model.formats.port_ranges import consecutive, range_text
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
                ports=tuple(port_texts(container["Ports"] or ())),
                project=labels.get(_PROJECT_LABEL, ""),
            )


def port_texts(ports: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield a container's ports as `docker ps` shows them, with consecutive ones as ranges."""
    by_kind = defaultdict[tuple[str, str, int | None], list[int]](list)
    for port in ports:
        shift = port["PublicPort"] - port["PrivatePort"] if port.get("PublicPort") else None
        by_kind[port.get("IP", ""), port["Type"], shift].append(port["PrivatePort"])
    for (address, protocol, shift), numbers in by_kind.items():
        host = bracketed(address)
        for first, last in consecutive(numbers):
            outer = (
                "" if shift is None else f"{host}:{range_text(first + shift, last + shift)}->"
            )
            yield f"{outer}{range_text(first, last)}/{protocol}"
