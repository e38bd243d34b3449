"""The spec of a node."""

from collections.abc import Mapping

from shoal.model.formats.json_names import SwarmJSON, always


class NodeSpec(SwarmJSON, frozen=True, kw_only=True):
    """Role and availability that the user wants. The actual role may change later."""

    name: str = ""
    labels: Mapping[str, str] = always({})
    role: str = always("worker")
    availability: str = always("active")
