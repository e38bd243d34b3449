"""`shoal ingress upgrade`: replaces Traefik with the image that the manager's version pins."""

import argparse
from typing import Any

from shoal.cli.apps.progress.display import say
from shoal.cli.apps.registry_logins import credentials_for
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.client.api import Client
from shoal.cli.client.follower import on_interrupt
from shoal.common.deploy_checks.ingress_switch import await_traefik
from shoal.model.api.routes.docker_routes import SERVICE_INSPECT, SERVICE_UPDATE
from shoal.model.api.routes.shoal_routes import INGRESS_STATUS
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.registry_auth import encode_auth
from shoal.model.ingress.api import IngressStatus
from shoal.model.ingress.traefik_source import AUTO, IMAGE, PROXY_SERVICE


async def upgrade_traefik(client: Client, _: argparse.Namespace) -> int:
    before = await client.get(INGRESS_STATUS.path(), IngressStatus)
    if not before.on:
        print("The ingress is off, so there is no Traefik to upgrade.")
        return 0
    _check_upgradable(before)
    cluster = RemoteCluster(client)
    is_outdated = before.image != before.pinned_image
    if is_outdated:
        print(f"Replacing {_tag(before.image)} with {_tag(before.pinned_image)}.", flush=True)
        await _set_image(client, before.pinned_image)
    try:
        with on_interrupt(cluster.follower.hint):
            status = await await_traefik(cluster, await cluster.ingress())
    except FailedPrecondition as error:
        running = _nodes(await cluster.ingress(), "running")
        if not is_outdated or _nodes(before, "running") <= running:
            raise
        # The old Traefik still serves, but a node would not start it again after a reboot.
        await _set_image(client, before.image)
        raise FailedPrecondition(f"{error}\nRolled back to {_tag(before.image)}.") from error
    print(f"The ingress's image is {_tag(status.image)}.")
    if down := _nodes(status, "down"):
        print(f"These nodes are down, and get it when they return: {', '.join(sorted(down))}.")
    if status.spec.traefik == AUTO:
        print(
            "A node that has its own traefik program runs that instead. To use the image"
            " everywhere: shoal ingress on --traefik image"
        )
    return 0


def _check_upgradable(status: IngressStatus) -> None:
    if status.spec.traefik not in (AUTO, IMAGE):
        raise FailedPrecondition(
            f"the ingress runs your own Traefik (--traefik {status.spec.traefik}). Replace it"
            f" on each node and run `docker service update --force {PROXY_SERVICE}`, or switch"
            " to Shoal's with `shoal ingress on --traefik image`"
        )


async def _set_image(client: Client, image: str) -> None:
    login = next(iter((await credentials_for([image], say)).values()), None)
    headers = {"X-Registry-Auth": encode_auth(login)} if login else {}
    service = await client.get(SERVICE_INSPECT.path(id=PROXY_SERVICE), dict[str, Any])
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = image
    path, version = SERVICE_UPDATE.path(id=service["ID"]), str(service["Version"]["Index"])
    await client.send(
        "POST", path, body=service["Spec"], query={"version": version}, headers=headers
    )


def _nodes(status: IngressStatus, state: str) -> set[str]:
    return {host.name for host in status.hosts if host.state == state}


def _tag(image: str) -> str:
    return image.partition("@")[0]


def print_upgrade_hint(status: IngressStatus) -> None:
    """Name the command if Traefik's image is not the pinned one."""
    if status.pinned_image not in ("", status.image):
        print(
            f"The ingress's image is {_tag(status.image)}, but this version of Shoal comes with"
            f" {_tag(status.pinned_image)}. Run `shoal ingress upgrade`."
        )
