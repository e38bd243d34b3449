"""The version of Shoal that a node reports in its description. Pure."""

from shoal.model.nodes.notes import NOTE
from shoal.model.objects import NodeDescription
from shoal.model.releases import is_too_old

RELEASE_ENTRY = f"{NOTE}release"
"""The type of the entry in `EngineDescription.plugins` that has the version."""


def reported_version(description: NodeDescription | None) -> str:
    """Return the version in a node's description, or "" if it has none."""
    entries = dict(description.engine.plugins) if description is not None else {}
    return entries.get(RELEASE_ENTRY, "")


def needs_upgrade(description: NodeDescription | None) -> bool:
    """Whether a description comes from an agent that is too old to run beside this version."""
    if description is None or not description.engine.engine_version:
        return False  # no agent has described the node yet
    version = reported_version(description)
    return not version or is_too_old(version)
