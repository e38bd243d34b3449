"""Warns that a cluster's nodes have different architectures, since builds are for one."""

from collections.abc import Container, Iterator, Sequence

from shoal.cli.cluster.nodes import Node


def architecture_warnings(nodes: Sequence[Node], earlier: Container[str] = ()) -> Iterator[str]:
    """Warn of each node that differs from a manager, unless its ID is in `earlier`."""
    builders = {node.architecture for node in nodes if node.is_manager} - {""}
    for node in nodes:
        others = " or ".join(sorted(builders - {node.architecture}))
        if others and node.architecture and node.id not in earlier:
            yield (
                f"warning: {node.name} is {node.architecture}, so it cannot run what `shoal"
                f" deploy` builds on an {others} manager. For services that should run there,"
                f" use a multi-platform image, or set `platform: linux/{node.architecture}` and"
                " install qemu-user-static on the managers."
            )
