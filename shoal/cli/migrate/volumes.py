"""Copies volumes between a Docker Engine and a Shoal node.

Docker accesses a volume only through a container. A container of an empty image is enough, as
it never starts: nothing is pulled or run on the Swarm's nodes.
"""

import asyncio
import io
import shlex
import tarfile
import zlib
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress

from multidict import MultiDict

from shoal.cli.apps.progress.copy_display import shown_stream
from shoal.cli.client.api import Client
from shoal.cli.migrate.groups import Group
from shoal.cli.migrate.images import check_progress
from shoal.cli.migrate.progress import VolumeCopy
from shoal.cli.migrate.survey import Clusters, Survey, Volume, read_engine
from shoal.cli.volumes.command import unpacked_sizes
from shoal.cli.volumes.host_volume import HostVolume, places_of
from shoal.common.aio.copy_watch import counted, watched_copy
from shoal.model.api.routes.shoal_routes import VOLUME_BACKUP, VOLUME_RESTORE
from shoal.model.errors import ClusterError, NotFound
from shoal.model.services.dockerenv import ANYONE, with_users

_HELPER = "shoal-import"
_DIRECTORY = "volume"
_ARCHIVE = f"/containers/{_HELPER}/archive"
_GZIP = 16 + zlib.MAX_WBITS
_HEAD_BYTES = 1 << 18


def in_shoal(clusters: Clusters, survey: Survey, name: str, node: str) -> HostVolume:
    return HostVolume(clusters.shoal, name, node, survey.shoal.nodes[node].name)


async def target_obstacles(
    clusters: Clusters, survey: Survey, group: Group, *, force: bool
) -> AsyncIterator[str]:
    """Report Shoal volumes that would be overwritten or used instead of the copy."""
    agreed = {planned for member in group.begun for planned in member.progress.volumes}
    targets = {
        (planned.new_name, planned.new_node) for planned in (*group.uncopied, *group.copied)
    }
    for copy in group.uncopied:
        if copy.new_node not in survey.shoal.nodes:
            continue
        volume = in_shoal(clusters, survey, copy.new_name, copy.new_node)
        try:
            use = await volume.use()
        except ClusterError as error:
            yield f"Shoal's {volume.title}: {error}"
            continue
        if use.users:
            yield f"Shoal's container {use.users[0].name} uses {volume.title}: stop it"
        elif use.has_files and not force and copy not in agreed:
            yield f"Shoal's {volume.title} is not empty: add --force to replace its files"
        for place in await places_of(clusters.shoal, volume.name):
            if (volume.name, place.node_id) not in targets:
                yield (
                    f"Shoal would use its volume {volume.name} on {place.hostname}: remove it,"
                    f" or run `shoal volume move {shlex.quote(volume.name)}"
                    f" --to {shlex.quote(volume.hostname)}`"
                )


async def copy_to_shoal(
    docker: Client, volume: Volume, target: HostVolume, size: int | None
) -> None:
    """Copy a volume to Shoal atomically. Its node guards the disk, and ends a stalled copy."""
    query = MultiDict(target.query | {"force": "1"})
    labels = with_users(volume.labels, {ANYONE: True})  # Docker's containers have /.dockerenv
    query.extend([("label", f"{key}={value}") for key, value in labels.items()])
    async with _read(docker, volume.name, size) as archive:
        await target.client.send("POST", VOLUME_RESTORE.path(), body=archive, query=query)


async def copy_to_docker(
    source: HostVolume, docker: Client, name: str, size: int | None
) -> None:
    title = f"Copying volume {name}"
    async with (
        source.client.stream("GET", VOLUME_BACKUP.path(), query=source.query) as archive,
        aclosing(shown_stream(title, archive, size, unpacked_sizes())) as shown,
    ):
        await _write(docker, name, shown)


async def copy_within_swarm(source: Client, target: Client, name: str) -> None:
    """No node of Shoal takes part, so this command ends the copy if it stalls."""
    async with watched_copy(), _read(source, name, None) as archive:
        await _write(target, name, counted(archive))


@asynccontextmanager
async def _read(
    docker: Client, name: str, size: int | None
) -> AsyncIterator[AsyncIterator[bytes]]:
    # left unchecked, a mount would create an empty one
    await docker.send("GET", f"/volumes/{name}")
    async with (
        _mounted(docker, name),
        docker.stream("GET", _ARCHIVE, query={"path": f"/{_DIRECTORY}/."}) as tar,
        aclosing(shown_stream(f"Copying volume {name}", tar, size)) as shown,
    ):
        yield _gzipped(shown)


async def _gzipped(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    compressor = zlib.compressobj(1, wbits=_GZIP)
    async for chunk in chunks:
        if packed := await asyncio.to_thread(compressor.compress, chunk):
            yield packed
    yield compressor.flush()


async def _write(docker: Client, name: str, archive: AsyncIterator[bytes]) -> None:
    """Recreate and fill a volume: Docker's archive API can only add files."""
    engine = await read_engine(docker)
    for container in engine.containers:
        if container.uses(name) and (container.service or container.name == _HELPER):
            with suppress(NotFound):
                await docker.send("DELETE", f"/containers/{container.id}")
    with suppress(NotFound):
        await docker.send("DELETE", f"/volumes/{name}")
    volume = engine.volumes.get(name) or Volume(name=name)
    settings = {"Name": name, "Labels": volume.labels, "DriverOpts": volume.options}
    await docker.send("POST", "/volumes/create", body=settings)
    head = bytearray()

    async def remembering_head(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for chunk in chunks:
            head.extend(chunk[: _HEAD_BYTES - len(head)])
            yield chunk

    async with _mounted(docker, name):
        await docker.send(
            "PUT", _ARCHIVE, body=remembering_head(archive), query={"path": f"/{_DIRECTORY}"}
        )
        await docker.send(
            "PUT", _ARCHIVE, body=_directory_entry(bytes(head)), query={"path": "/"}
        )


def kept_by(survey: Survey, copy: VolumeCopy) -> list[str]:
    """Return the user's stopped containers that prevent recreating a volume."""
    engine = survey.engines.get(copy.node)
    return [
        container.name
        for container in (engine.containers if engine else ())
        if container.uses(copy.name) and not container.service and container.name != _HELPER
    ]


def _directory_entry(head: bytes) -> bytes:
    """Return a tar that sets the volume root's owner and mode, as Docker skips `.`."""
    plain, written = zlib.decompressobj(_GZIP).decompress(head, _HEAD_BYTES), io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(plain), mode="r:") as archive:
        entry = next(iter(archive))
    entry.name = _DIRECTORY
    with tarfile.open(fileobj=written, mode="w") as archive:
        archive.addfile(entry)
    return written.getvalue()


@asynccontextmanager
async def _mounted(docker: Client, volume: str) -> AsyncIterator[None]:
    mount = {
        "Type": "volume",
        "Source": volume,
        "Target": f"/{_DIRECTORY}",
        "VolumeOptions": {"NoCopy": True},
    }
    container = {
        "Image": _HELPER,
        "Cmd": ["none"],
        "HostConfig": {"Mounts": [mount], "NetworkMode": "none"},
    }
    await _remove_helper(docker)  # left by a killed command
    try:
        empty, query = bytes(tarfile.RECORDSIZE), {"fromSrc": "-", "repo": _HELPER}
        check_progress(await docker.send("POST", "/images/create", body=empty, query=query))
        await docker.send("POST", "/containers/create", body=container, query={"name": _HELPER})
        yield
    finally:
        await _remove_helper(docker)


async def _remove_helper(docker: Client) -> None:
    for kind in ("containers", "images"):
        with suppress(NotFound):
            await docker.send("DELETE", f"/{kind}/{_HELPER}")
