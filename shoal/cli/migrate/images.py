"""Pulls an image into Shoal, or copies it from the Swarm, before its service stops."""

import os
import re
from contextlib import aclosing, suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.apps.progress.copy_display import shown_stream
from shoal.cli.client.api import Client
from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.migrate.inventory import Service, read
from shoal.cli.migrate.survey import Clusters, Survey
from shoal.model.defaults import image_of, is_job
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.registry_auth import encode_auth


class _Image(SwarmJSON, frozen=True, kw_only=True):
    id: str


class _Descriptor(Struct, frozen=True):
    digest: str


class _Distribution(SwarmJSON, frozen=True, kw_only=True):
    descriptor: _Descriptor


class _ProgressLine(Struct, frozen=True):
    error: str = ""


class ImageSource(Struct, frozen=True, kw_only=True):
    """The Swarm node that has the image `id`. Without a node, Shoal pulls the image."""

    name: Reference
    node: str = ""
    id: str = ""
    is_missing: bool = False


async def find_image(clusters: Clusters, survey: Survey, service: Service) -> ImageSource:
    """Choose where to get a service's image; prefer the Swarm's copy if unpinned."""
    name = _name_of(service)
    copy = await _in_swarm(clusters, survey, service)
    if copy and not name.digest:
        return copy
    try:
        await _digest(clusters.shoal, name)
    except ClusterError as error:
        if copy:
            return copy
        if is_job(service.spec):  # it may have run long ago, and must not block its group
            return ImageSource(name=name, is_missing=True)
        raise FailedPrecondition(
            f"{service.name}: Shoal cannot get {name.familiar} ({error}): run `docker login`,"
            " or add --from for a host that has the image"
        ) from error
    return ImageSource(name=name)


def _name_of(service: Service) -> Reference:
    image = image_of(service.spec)
    if not image.startswith("sha256:"):
        with suppress(InvalidArgument):  # a bare id
            return parse_reference(image).tagged()
    return parse_reference(f"imported:{image.removeprefix('sha256:')[:12]}")


async def _in_swarm(clusters: Clusters, survey: Survey, service: Service) -> ImageSource | None:
    name = _name_of(service)
    tagged = replace(name, tag=name.tag or "imported", digest=None)
    for node, engine in survey.engines.items():
        for container in engine.containers:
            if container.is_live and container.service == service.name:
                return ImageSource(name=tagged, node=node, id=container.image_id)
    for node, client in clusters.engines.items():
        with suppress(NotFound):
            image = await read(client, f"/images/{image_of(service.spec)}/json", _Image)
            return ImageSource(name=tagged, node=node, id=image.id)
    return None


async def bring_image(clusters: Clusters, source: ImageSource) -> str:
    """Copy or pull an image; return its name with a digest, so all nodes run the same one."""
    shoal, name = clusters.shoal, source.name
    if source.is_missing:
        return name.familiar
    if source.node:
        if not await _has(shoal, source.id):
            print(title := f"Copying image {name.familiar}", flush=True)
            async with (
                clusters.engines[source.node].stream("GET", f"/images/{source.id}/get") as tar,
                aclosing(shown_stream(title, tar, None)) as shown,
            ):
                said = await shoal.send(
                    "POST", "/images/load", body=shown, query={"quiet": "1"}
                )
            check_progress(said)
            source = replace(source, id=_loaded_id(said) or source.id)
        query = {"repo": name.familiar_name, "tag": name.tag or ""}
        await shoal.send("POST", f"/images/{source.id}/tag", query=query)
    elif not await _has(shoal, name.familiar):
        print(f"Pulling image {name.familiar}", flush=True)
        query, headers = {"fromImage": name.familiar}, await auth_headers(name)
        try:
            check_progress(
                await shoal.send("POST", "/images/create", query=query, headers=headers)
            )
        except ClusterError as error:  # it may be for another platform than this manager's
            print(f"Its tasks will pull it themselves: {error}", flush=True)
    return replace(name, digest=name.digest or await _digest(shoal, name)).familiar


def _loaded_id(said: bytes) -> str:
    """Return the loaded image's ID. Docker's containerd image store uses other IDs."""
    found = re.search(rb"Loaded image ID: (sha256:[0-9a-f]{64})", said)
    return found[1].decode() if found else ""


async def auth_headers(name: Reference) -> dict[str, str]:
    """Return the user's registry credentials: Swarm does not expose those of its services."""
    auth = await DockerConfig.load(os.environ).credentials(name.domain)
    return {"X-Registry-Auth": encode_auth(auth)} if auth else {}


def check_progress(said: bytes) -> None:
    """Raise the error in a progress stream, which has status 200 even on failure."""
    for line in msgspec.json.Decoder(_ProgressLine).decode_lines(said):
        if line.error:
            raise FailedPrecondition(line.error)


async def _has(client: Client, image: str) -> bool:
    try:
        await client.send("GET", f"/images/{image}/json")
    except NotFound:
        return False
    return True


async def _digest(shoal: Client, name: Reference) -> str:
    path = f"/distribution/{name.familiar}/json"
    said = await shoal.send("GET", path, headers=await auth_headers(name))
    return msgspec.json.decode(said, type=_Distribution).descriptor.digest
