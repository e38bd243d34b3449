"""Checks that a host serves this CLI's version of the `/shoal/` API."""

from msgspec import field

from shoal import __version__
from shoal.cli.client import DEFAULT_SOCKET
from shoal.cli.client.api import Client
from shoal.cli.client.waiting import answer_within
from shoal.common.this_release import THIS_RELEASE, WAYS_TO_UPGRADE
from shoal.model.api.routes.shoal_routes import API_VERSIONS
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.releases import Release, is_too_old, work_together


class _EngineVersion(SwarmJSON, frozen=True, kw_only=True):
    platform: dict[str, str] = field(default_factory=dict)


async def check_version(client: Client) -> None:
    """Raise FailedPrecondition for a Docker Engine or an incompatible Shoal."""
    try:
        async with answer_within(client.url):
            served = await client.get(API_VERSIONS.path(), ApiVersions)
    except NotFound as error:
        raise FailedPrecondition(await _why_not_served(client)) from error
    if is_too_old(served.release):
        raise FailedPrecondition(
            f"{client.url} runs Shoal {served.release}, which is too old for this command"
            f" ({__version__}): use the command of its version, or {WAYS_TO_UPGRADE}"
        )
    theirs = Release(served.release)
    if API_VERSION not in served.versions or not work_together(THIS_RELEASE, theirs):
        raise FailedPrecondition(
            f"this command ({__version__}) is too old for {client.url}: upgrade Shoal on this"
            f" machine to {served.release}, with `pipx install --force .` in a checkout of it"
        )


async def _why_not_served(client: Client) -> str:
    name = (await client.get("/version", _EngineVersion)).platform.get("Name", "")
    if name.startswith("Shoal"):
        return f"{client.url} runs {name}, which is too old for this command: {WAYS_TO_UPGRADE}"
    return (
        f"{client.url} is {name or 'another engine'}, not Shoal: set DOCKER_HOST to"
        f" ssh://USER@MANAGER, or on a manager to unix://{DEFAULT_SOCKET}"
    )
