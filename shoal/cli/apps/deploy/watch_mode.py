"""`shoal deploy --watch`: applies changed files to the app after its first deploy."""

from collections.abc import Awaitable, Callable, Sequence

from msgspec.structs import replace

from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.apps.targets import find_target, list_replicas
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.cli.watch.rules import Rule
from shoal.cli.watch.watcher import Deployment, Running, watch

Deploy = Callable[[RolloutClient, Project, DeployOptions], Awaitable[int]]


async def watch_project(
    client: Client, project: Project, options: DeployOptions, rules: list[Rule], deploy: Deploy
) -> int:
    """Watch until the user interrupts. `deploy` is called for services that need a rebuild."""

    async def redeploy(changed: Project, services: Sequence[str]) -> None:
        again = replace(
            options, services=services, no_deps=True, no_cache=False, email="", domain=()
        )
        await deploy(RolloutClient(client, changed.name, options.consent), changed, again)

    async def running(service: str) -> Running:
        target = await find_target(client, f"{project.name}/{service}")
        replicas = await list_replicas(client, target)
        live = {
            replica.container_id: replica.name
            for replica in replicas
            if replica.is_wanted and replica.is_live
        }
        return Running(target.services[0].image, live)

    try:
        await watch(client, project, rules, Deployment(redeploy, running), say)
    finally:
        say(f"\nNo longer watching; {project.name} keeps running.")
    return 0
