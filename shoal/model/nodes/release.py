"""The version of Shoal that a node reports in its description. Pure."""

from shoal import __version__
from shoal.model.nodes.plugins import NOTE
from shoal.model.objects import Node

_RELEASE = f"{NOTE}release"
OWN_RELEASE = (_RELEASE, __version__)
"""This version's entry in `EngineDescription.plugins`."""


def reported_version(node: Node) -> str:
    """Return the version that a node reported last, or "" if it was 0.7 or older."""
    # COMPAT(peer 0.7): It reports no version.
    entries = node.description.engine.plugins if node.description is not None else ()
    return next((version for kind, version in entries if kind == _RELEASE), "")
