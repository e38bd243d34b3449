"""Migrates a group of related services to Shoal, keeping their downtime short."""

import sys
from collections.abc import Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.migrate import findings, room, services, volumes
from shoal.cli.migrate.groups import Group, Member, Needs, group_with
from shoal.cli.migrate.images import ImageSource, auth_headers, bring_image, find_image
from shoal.cli.migrate.inventory import Network, container_of
from shoal.cli.migrate.progress import Phase
from shoal.cli.migrate.rollback import go_back, plan_return
from shoal.cli.migrate.survey import Clusters, Survey, read_engine
from shoal.cli.migrate.translation import new_labels, new_network
from shoal.cli.volumes.host_volume import HostVolume, places_of
from shoal.model.defaults import is_job
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition, Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.spec.network import IPAM


class WentBack(FailedPrecondition):
    """A migration failed and its services were rolled back to the Swarm."""


class Move(Struct, frozen=True):
    """The migration plan of a group; `images` is keyed by service."""

    group: Group
    images: dict[str, ImageSource]
    obstacles: list[str]


class Mover(Struct, frozen=True, kw_only=True):
    """Migrates service groups; `seconds` is the timeout, `stay` disables rollback.

    The timeout is for tasks to stop and start. No duration ends a copy.
    """

    clusters: Clusters
    secrets: Mapping[str, bytes]
    seconds: float
    force: bool
    stay: bool
    sizes: room.Sizes

    async def plan(self, survey: Survey, group: Group) -> Move:
        plan = Move(group, {}, await self._obstacles(survey, group))
        for member in group.pending:
            try:
                service = replace(member.old, spec=member.spec)
                plan.images[member.name] = await find_image(self.clusters, survey, service)
            except ClusterError as error:
                plan.obstacles.append(str(error))
        return plan

    async def _obstacles(self, survey: Survey, group: Group) -> list[str]:
        targets = volumes.target_obstacles(self.clusters, survey, group, force=self.force)
        return [*findings.obstacles(survey, group), *[obstacle async for obstacle in targets]]

    async def create_objects(self, needs: Needs) -> None:
        """Create the node labels, networks, configs and secrets missing in Shoal."""
        shoal = self.clusters.shoal
        survey = await self.clusters.survey()
        for node in survey.shoal.nodes.values():
            if labels := new_labels(survey, node):
                body = replace(node.spec, labels={**node.spec.labels, **labels})
                query = {"version": str(node.version.index)}
                await shoal.send("POST", f"/nodes/{node.id}/update", body=body, query=query)
        for name in sorted(needs.networks - survey.shoal.networks.keys()):
            await _create_network(shoal, new_network(survey.swarm.networks[name]))
        for name in sorted(needs.configs - survey.shoal.configs.keys()):
            await _create(shoal, "config", name, survey.swarm.configs[name].spec)
        for name in needs.secrets:
            if there := survey.shoal.secrets.get(name):
                if name not in self.secrets:
                    continue
                await shoal.send("DELETE", f"/secrets/{there.id}")
            spec = replace(survey.swarm.secrets[name].spec, data=self.secrets.get(name, b""))
            await _create(shoal, "secret", name, spec)

    async def move(self, plan: Move) -> None:
        images = {
            name: await bring_image(self.clusters, source)
            for name, source in plan.images.items()
        }
        survey = await self.clusters.survey()  # tasks may have moved since the plan
        group = group_with(survey, plan.group.names[0])
        if _specs(group) != _specs(plan.group):
            raise Conflict(f"{', '.join(plan.group.names)} changed since the plan: start again")
        if obstacles := await self._obstacles(survey, group):
            raise FailedPrecondition("\n".join(obstacles))
        for found in await room.comparisons(self.clusters, survey, group.uncopied, self.sizes):
            found.check(room.WAY)  # images and earlier groups have taken room since the plan
        swarm, pending = self.clusters.swarm, group.pending
        try:
            await self._stop_and_copy(survey, group)
            for waiting in pending:
                if waiting.name not in survey.shoal.services:
                    await self._start(waiting, images[waiting.name])
            await services.wait_until_running(self.clusters.shoal, pending, self.seconds)
        except ClusterError as error:
            # Do not undo an earlier run: its services may have been serving for a long time.
            if self.stay or any(member.is_copied for member in group.members):
                raise
            print(f"shoal: {error}", file=sys.stderr, flush=True)
            await self._undo(group)
            raise WentBack(
                f"{', '.join(group.names)} rolled back to the Swarm; use --stay to leave"
                " failed services in Shoal for debugging"
            ) from error
        await services.set_phase(swarm, pending, Phase.MOVED)
        print(f"Moved {', '.join(service.name for service in pending)}", flush=True)

    async def _stop_and_copy(self, survey: Survey, group: Group) -> None:
        swarm = self.clusters.swarm
        members = [member for member in group.members if not member.is_copied]
        for stopping in members:
            if not is_job(stopping.spec):
                print(f"Stopping {stopping.name} in the Swarm", flush=True)
        await services.set_phase(swarm, members, Phase.STOPPED)
        await services.wait_until_stopped(
            swarm, [member.old for member in members], self.seconds
        )
        for copy in group.uncopied:
            docker, title = self.clusters.engines[copy.node], findings.title_of(survey, copy)
            target = volumes.in_shoal(self.clusters, survey, copy.new_name, copy.new_node)
            volume = survey.engines[copy.node].volumes.get(copy.name)
            if volume is None:
                raise FailedPrecondition(f"{title} was removed since its service stopped")
            await services.wait(partial(_writer, docker, copy.name), self.seconds)
            print(f"Copying {title} to {target.hostname}", flush=True)
            await volumes.copy_to_shoal(docker, volume, target, self.sizes.get(copy))
            await services.wait(partial(_unreported, target), self.seconds)
        await services.set_phase(swarm, members, Phase.COPIED)

    async def _start(self, member: Member, image: str) -> None:
        doing = "Creating job" if is_job(member.spec) else "Starting"
        print(f"{doing} {member.name} in Shoal", flush=True)
        container = replace(container_of(member.spec), image=image)
        template = replace(member.spec.task_template, container_spec=container)
        await self.clusters.shoal.send(
            "POST",
            "/services/create",
            body=replace(member.spec, task_template=template),
            headers=await auth_headers(parse_reference(image)),
        )

    async def _undo(self, failed: Group) -> None:
        survey = await self.clusters.survey()
        group = group_with(survey, failed.names[0])
        was_started = any(name in survey.shoal.services for name in group.names)
        plan = await plan_return(self.clusters, survey, group, discard=not was_started)
        if plan.obstacles:
            raise FailedPrecondition(f"cannot roll back: {plan.obstacles[0]}")
        await go_back(self.clusters, plan, self.seconds)


def _specs(group: Group) -> list[object]:
    return [member.old.spec for member in group.members]


async def _writer(docker: Client, volume: str) -> str:
    users = [c for c in (await read_engine(docker)).containers if c.is_live and c.uses(volume)]
    return f"{users[0].name} to stop" if users else ""


async def _unreported(volume: HostVolume) -> str:
    """Describe the wait for managers to learn of a volume; "" once they have."""
    hosts = {place.node_id for place in await places_of(volume.client, volume.name)}
    return "" if volume.node in hosts else f"the managers to learn of {volume.title}"


async def _create(shoal: Client, kind: str, name: str, spec: object) -> None:
    try:
        await shoal.send("POST", f"/{kind}s/create", body=spec)
    except ClusterError as error:
        raise type(error)(f"{kind} {name}: {error}") from error
    print(f"Created {kind} {name}", flush=True)


async def _create_network(shoal: Client, network: Network) -> None:
    """Create a network with its Swarm subnet, or with a new one if that fails."""
    try:
        await _create(shoal, "network", network.name, network)
    except Unavailable:
        raise
    except ClusterError as error:
        await _create(shoal, "network", network.name, replace(network, ipam=IPAM()))
        print(f"Its subnet differs from the one in the Swarm ({error})", flush=True)
