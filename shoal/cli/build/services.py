"""Builds the images of a project's services.

They are built one after the other. Side by side, two builds would each run the steps that they
have in common. The next deploy would take one result for both, and restart a service for it.
"""

import graphlib
from collections.abc import Callable, Iterable
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.build.events import BuildEvent
from shoal.cli.build.image_build import ImageBuild
from shoal.cli.build.settings import BuildSettings, build_settings
from shoal.cli.client.api import Client
from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.compose.project import Project
from shoal.model.compose.key_paths import WrongValue
from shoal.model.errors import InvalidArgument


class BuiltImage(Struct, frozen=True):
    """An image on the host. `exposed_ports` are such as `80/tcp`."""

    name: str
    id: str
    exposed_ports: tuple[str, ...] = ()


class _Config(Struct, frozen=True, rename="pascal"):
    exposed_ports: dict[str, object] | None = None


class _Inspected(Struct, frozen=True, rename="pascal"):
    config: _Config


async def build_services(
    client: Client,
    project: Project,
    names: Iterable[str],
    report: Callable[[str, BuildEvent], None],
    *,
    no_cache: bool = False,
    pull: bool = False,
) -> dict[str, BuiltImage]:
    """Build those of the named services that have `build`, and return their images.

    Raises:
        InvalidArgument: a `build` is wrong; nothing was built.
        BuildFailed: with the last lines of the step.
    """
    wanted = [name for name in names if "build" in project.services[name]]
    ids: dict[str, str] = {}
    built = {}
    proxies = DockerConfig.load(project.environment).proxy_variables(client.url)
    for name, own in plan_builds(project, wanted).items():
        settings = replace(
            own,
            args={**proxies, **own.args},
            no_cache=own.no_cache or no_cache,
            pull=own.pull or pull,
        )
        ids[name] = await ImageBuild(
            client, project, name, settings, partial(report, name)
        ).run(ids)
        if name in wanted:
            config = (await client.get(f"/images/{ids[name]}/json", _Inspected)).config
            built[name] = BuiltImage(
                settings.tags[0], ids[name], tuple(config.exposed_ports or ())
            )
    return built


def plan_builds(project: Project, names: Iterable[str]) -> dict[str, BuildSettings]:
    """Return the builds of services and of those that they use as contexts, in order."""
    services = {**project.inactive_services, **project.services}
    builds: dict[str, BuildSettings] = {}
    waiting = list(names)
    while waiting:
        name = waiting.pop(0)
        builds[name] = build_settings(project, name)
        for other in builds[name].needed_services:
            if "build" not in services.get(other, ()):
                raise WrongValue(
                    ("services", name, "build", "additional_contexts"),
                    f"{other} is no service with `build`: name an image as docker-image://NAME",
                )
            if other not in builds and other not in waiting:
                waiting.append(other)
    needs = {name: each.needed_services for name, each in builds.items()}
    try:
        return {name: builds[name] for name in graphlib.TopologicalSorter(needs).static_order()}
    except graphlib.CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise InvalidArgument(f"additional_contexts form a cycle: {cycle}") from error
