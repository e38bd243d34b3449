"""Builds the images of a project's services.

The images are built sequentially and as one group, so `--no-cache` rebuilds a shared step only
once. Otherwise the next deploy would pick one of two cached results, and restart a service.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.build.events import BuildEvent, Shared
from shoal.cli.build.image_build import ImageBuild
from shoal.cli.build.planning import declares_argument, plan_builds, shared_builds
from shoal.cli.build.settings import BuildSettings
from shoal.cli.client.api import Client
from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.compose.git_facts import project_commit
from shoal.cli.compose.git_program import GitUnanswered
from shoal.cli.compose.project import Project
from shoal.common.random_values import new_hex_id

_COMMIT_ARGUMENT = "SOURCE_COMMIT"


class BuiltImage(Struct, frozen=True):
    """A built image."""

    name: str
    id: str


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
    """Build the named services that have `build`, and return their images.

    Services with equal builds share one, whose events are reported for the first of them.

    Raises:
        InvalidArgument: a `build` section is invalid; nothing was built.
        BuildFailed: with the last lines of the step.
    """
    wanted = [name for name in names if "build" in project.services[name]]
    ids: dict[str, str] = {}
    planned = plan_builds(project, wanted)
    builds = shared_builds(planned)
    group = new_hex_id() if len(builds) > 1 else ""
    proxies = DockerConfig.load(project.environment).proxy_variables(client.url)
    commit = await asyncio.to_thread(_commit_argument, project, planned.values())
    for services, own in builds:
        settings = replace(
            own,
            args={**proxies, **commit, **own.args},
            no_cache=own.no_cache or no_cache,
            pull=own.pull or pull,
        )
        first, *others = services
        if others:
            report(first, Shared(tuple(others)))
        build = ImageBuild(client, project, first, settings, partial(report, first))
        ids |= dict.fromkeys(services, await build.run(ids, group))
    return {
        name: BuiltImage(settings.tags[0], ids[name])
        for name, settings in planned.items()
        if name in wanted
    }


def _commit_argument(project: Project, builds: Iterable[BuildSettings]) -> dict[str, str]:
    """Return the project's commit as a build argument, if a build declares it. Blocking.

    An argument changes only the images whose stages declare it, so other services keep running.
    """
    lacking = (settings for settings in builds if _COMMIT_ARGUMENT not in settings.args)
    if not any(declares_argument(settings, _COMMIT_ARGUMENT) for settings in lacking):
        return {}
    try:
        commit = project_commit(project.directory)
    except GitUnanswered as error:
        raise GitUnanswered(
            f"a Dockerfile needs the commit for ARG {_COMMIT_ARGUMENT}: {error}; or give it a"
            " value in the build's `args`"
        ) from error
    if commit is None:
        return {}
    return {_COMMIT_ARGUMENT: f"{commit.id}-dirty" if commit.is_dirty else commit.id}


async def exposed_ports(client: Client, image: BuiltImage) -> tuple[str, ...]:
    """Return the ports that an image exposes, in the form `80/tcp`."""
    config = (await client.get(f"/images/{image.id}/json", _Inspected)).config
    return tuple(config.exposed_ports or ())
