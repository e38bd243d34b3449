"""The spec of a node."""

from collections.abc import Mapping

from shoal.model.formats.json_names import SwarmJSON, always


class NodeSpec(SwarmJSON, frozen=True, kw_only=True):
    """The desired role and availability of a node. The actual role may lag behind."""

    name: str = ""
    labels: Mapping[str, str] = always({})
    role: str = always("worker")
    availability: str = always("active")
