"""The plugin information that managers and agents exchange. Pure.

A node's description lists its plugins as (type, name), as in Swarm. Entries whose type starts
with `shoal.` are notes for managers: every version stores them, and the API hides them.
"""

import re
from collections.abc import Mapping

from msgspec import Struct

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject, Node

LABEL = "shoal.plugins"
"""Manager node label (`NAME,...`): Installs these
[plugins](docs/reference/plugins.md#install-a-plugin-on-every-node) of the manager on every
node.
"""

VOLUME, LOG = "Volume", "Log"
SHARED = "shoal.shared"
"""Plugin entry type: the plugin's volumes have the scope `global`."""
REVISION = "shoal.revision"
"""Plugin entry type: an enabled plugin's revision, derived from its digest and settings."""
COPIED = "shoal.copied"
"""Plugin entry type: the plugin was installed only because of the `shoal.plugins` label."""
PROBLEM = "shoal.problem"
"""Plugin entry type: why the node could not install, change or start the plugin."""

Entry = tuple[str, str]
_NAME = re.compile(r"[A-Za-z0-9_\[][A-Za-z0-9_.:/@+\[\]-]{0,399}")


class Privilege(Struct, frozen=True, rename="pascal"):
    """A host privilege that a plugin requests."""

    name: str = ""
    description: str = ""
    value: tuple[str, ...] = ()


class PluginCopy(Struct, frozen=True, kw_only=True):
    """Everything that a node needs to install the same plugin as another node.

    Attributes:
        reference: the plugin's registry reference, pinned by `digest`.
        privileges: the privileges granted to the plugin at that digest.
        settings: the values of `docker plugin set`, by name. They may include passwords.
    """

    name: str
    reference: str
    digest: str
    revision: str
    privileges: tuple[Privilege, ...] = ()
    settings: Mapping[str, str] = {}
    timeout: int = 0


class ClusterPlugin(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A plugin installed on every node; `sealed` is its encrypted `PluginCopy`."""

    table = "cluster-plugin"
    name: str
    source: NodeID
    revision: str
    sealed: bytes


def is_plugin_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def is_volume_plugin(driver: str) -> bool:
    return driver not in ("", "local")


def short_name(name: str) -> str:
    """Normalize a plugin name for comparison."""
    return name.removeprefix("docker.io/").removeprefix("library/").removesuffix(":latest")


def labelled(labels: Mapping[str, str]) -> list[str]:
    """Return the plugins listed in a node's `shoal.plugins` label."""
    return [short_name(name) for name in labels.get(LABEL, "").replace(",", " ").split()]


def note(kind: str, plugin: str, text: str = "") -> Entry:
    return kind, f"{plugin} {text}".rstrip()


def reported(node: Node, *kinds: str) -> dict[str, str]:
    """Map plugin names to their text in a node's plugin entries of these types."""
    entries = node.description.engine.plugins if node.description is not None else ()
    found = (text.partition(" ") for kind, text in entries if kind in kinds)
    return {short_name(name): text for name, _, text in found}
