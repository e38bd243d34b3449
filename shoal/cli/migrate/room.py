"""Measures the volumes of an import, and compares them with the disks that get them."""

import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from shoal.cli.migrate.inventory import read
from shoal.cli.migrate.progress import VolumeCopy
from shoal.cli.migrate.survey import Clusters, Survey
from shoal.cli.migrate.volumes import in_shoal
from shoal.cli.volumes.host_volume import HostVolume
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import VOLUME_STATUS
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.errors import ClusterError
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.wording import first_names
from shoal.model.volumes.room import FREE_SOME_SPACE, Comparison, CopySize, compare, total_size

WAY = f"{FREE_SOME_SPACE}, or choose another node with --node OLD=NEW"
_NAMED = 3

Sizes = Mapping[VolumeCopy, int]
"""The bytes in each volume's files. A volume that could not be measured is missing."""


class _Usage(SwarmJSON, frozen=True, kw_only=True):
    size: int = -1


class _MeasuredVolume(SwarmJSON, frozen=True, kw_only=True):
    name: str
    usage_data: _Usage = _Usage()


class _DiskUsage(SwarmJSON, frozen=True, kw_only=True):
    volumes: tuple[_MeasuredVolume, ...] = ()


async def sizes_in_swarm(clusters: Clusters, copies: Iterable[VolumeCopy]) -> Sizes:
    wanted = set(copies)
    sizes: dict[VolumeCopy, int] = {}
    for node in sorted({copy.node for copy in wanted} & clusters.engines.keys()):
        docker = clusters.engines[node]
        try:
            usage = await read(docker, "/system/df", _DiskUsage, {"type": "volume"})
        except ClusterError as error:
            text = f"warning: cannot measure the volumes of {docker.url}: {error}"
            print(printable(text), file=sys.stderr)
            continue
        found = {volume.name: volume.usage_data.size for volume in usage.volumes}
        sizes |= {
            copy: found[copy.name]
            for copy in wanted
            if copy.node == node and found.get(copy.name, -1) >= 0
        }
    return sizes


async def sizes_in_shoal(sources: Mapping[VolumeCopy, HostVolume]) -> Sizes:
    sizes = {}
    for copy, volume in sources.items():
        query = volume.query | {"measure": "1"}
        size = (await volume.client.get(VOLUME_STATUS.path(), VolumeUse, query=query)).size
        if size is not None and size.expected is not None:
            sizes[copy] = size.expected
    return sizes


async def comparisons(
    clusters: Clusters, survey: Survey, copies: Iterable[VolumeCopy], sizes: Sizes
) -> list[Comparison]:
    """Return a comparison for each Shoal node that gets volumes and reports its room."""
    by_node: dict[str, dict[VolumeCopy, VolumeUse]] = {}
    for copy in copies:
        if copy.new_node in survey.shoal.nodes:
            with suppress(ClusterError):  # `target_obstacles` reports it
                use = await in_shoal(clusters, survey, copy.new_name, copy.new_node).use()
                by_node.setdefault(copy.new_node, {})[copy] = use
    found = (
        node_comparison(survey.shoal.nodes[node].name, uses, sizes)
        for node, uses in by_node.items()
    )
    return [comparison for comparison in found if comparison.text]


def node_comparison(
    node: str, uses: Mapping[VolumeCopy, VolumeUse], sizes: Sizes
) -> Comparison:
    """Docker's archives have no holes, so a copy takes all the bytes that Docker counts.

    A copy that replaces files frees their room afterwards, so only it alone has to fit.
    """
    size = total_size(
        CopySize(expected=sizes.get(copy), least=0 if use.has_files else sizes.get(copy, 0))
        for copy, use in uses.items()
    )
    size = replace(size, least=max(size.least, *(sizes.get(copy, 0) for copy in uses)))
    names = first_names(sorted(copy.name for copy in uses), _NAMED)
    subject = f"a copy of volume{'s' * (len(uses) > 1)} {names}"
    return compare(subject, size, node, next(iter(uses.values())).room)
