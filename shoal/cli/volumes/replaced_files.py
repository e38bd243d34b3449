"""Keeps the files that `shoal volume restore` replaces until the volume's services work."""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from shlex import join

from msgspec.structs import replace

from shoal.cli.client.follower import Follower
from shoal.cli.volumes.host_volume import HostVolume, places_of
from shoal.common.clock import SystemClock
from shoal.model.api.routes.shoal_routes import VOLUME_REMOVE
from shoal.model.errors import ClusterError

_LONGEST_PREFIX = 200


@asynccontextmanager
async def kept_until_services_work(volume: HostVolume, *, force: bool) -> AsyncIterator[str]:
    """Yield the name of a volume for the present files; empty if none will be replaced.

    The block restores `volume`, and raises unless its running services work.
    """
    if not force or not (await volume.use()).has_files:
        yield ""
        return
    name = f"{volume.name[:_LONGEST_PREFIX]}.replaced-{SystemClock().now():%Y%m%d-%H%M%S}"
    kept = replace(volume, name=name)
    try:
        yield name
    except BaseException:
        try:
            if (await kept.use()).exists:
                _print_way_back(volume, kept)
        except ClusterError:
            print(f"If files were replaced, they are in {kept.title}.", file=sys.stderr)
        raise
    if not (await kept.use_after_outage()).exists:
        return
    if await _has_untried_services(volume):
        print("The volume's services are not running, so they are untested.", file=sys.stderr)
        _print_way_back(volume, kept)
    else:
        remove = partial(volume.client.send, "DELETE", VOLUME_REMOVE.path(), query=kept.query)
        await Follower().write(remove, f"The replaced files may still be in {kept.title}")


async def _has_untried_services(volume: HostVolume) -> bool:
    places = await Follower().ask(places_of, volume.client, volume.name) if volume.node else []
    here = (place for place in places if place.node_id == volume.node)
    return any(place.is_claimed and not place.services for place in here)


def _print_way_back(volume: HostVolume, kept: HostVolume) -> None:
    node, file = ("--node", volume.hostname) if volume.node else (), f"{kept.name}.backup"
    print(
        f"The replaced files are kept as {kept.title}. To put them back, run:\n"
        f"  {join(('shoal', 'volume', 'backup', kept.name, file, *node))}\n"
        f"  {join(('shoal', 'volume', 'restore', volume.name, file, '--force', *node))}\n"
        f"To delete them, run `{join(('shoal', 'volume', 'rm', kept.name, *node))}`.",
        file=sys.stderr,
    )
