"""Moves a group back to the Swarm, keeping or discarding the data written in Shoal."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.migrate import room, services, volumes
from shoal.cli.migrate.findings import access_obstacles, title_of, unfinished_jobs
from shoal.cli.migrate.groups import Group, Member, is_stopped
from shoal.cli.migrate.inventory import has_ended, last_states
from shoal.cli.migrate.progress import Phase, VolumeCopy
from shoal.cli.migrate.survey import Clusters, Survey
from shoal.cli.migrate.translation import named_volumes, unmet_constraint
from shoal.cli.volumes.host_volume import HostVolume, places_of
from shoal.model.defaults import Mode, is_job, mode_of
from shoal.model.errors import ClusterError, NotFound


class Return(Struct, frozen=True):
    """The plan for moving a group back to the Swarm.

    `finished` names the services that have completed in Shoal, and so stay stopped.
    """

    survey: Survey
    group: Group
    sources: dict[VolumeCopy, HostVolume]
    obstacles: list[str]
    finished: frozenset[str] = frozenset()
    sizes: room.Sizes = {}


async def plan_return(
    clusters: Clusters, survey: Survey, group: Group, *, discard: bool
) -> Return:
    plan = Return(survey, group, {}, [])
    if not discard:
        for name, cluster in (("the Swarm", survey.swarm), ("Shoal", survey.shoal)):
            plan.obstacles.extend(unfinished_jobs(cluster, name, group.begun))
    touched = [] if discard else group.copied
    for copy, host in extra_copies(group):
        touched += [copy, replace(copy, node=host)]
    for copy in touched:
        plan.obstacles.extend(_write_obstacles(survey, group, copy))
    if discard:
        if any(member.progress.is_overwritten for member in group.members):
            plan.obstacles.append(
                "the Swarm's volumes are half overwritten: leave out --discard"
            )
    else:
        await _find_sources(clusters, plan)
    return plan


def finished_in_shoal(survey: Survey, group: Group, *, discard: bool) -> frozenset[str]:
    """Return the services whose work is done in the data that the Swarm is going to have."""
    return frozenset(
        member.name
        for member in group.begun
        if (there := survey.shoal.services.get(member.name)) and not is_job(member.spec)
        if has_ended(survey.shoal, there)
        and set(last_states(survey.shoal, there)) == {"complete"}
        and not (discard and member.progress.running)
    )


def _write_obstacles(survey: Survey, group: Group, copy: VolumeCopy) -> Iterator[str]:
    yield from access_obstacles(survey, group, copy)
    for name in volumes.kept_by(survey, copy):
        yield f"container {name} has {title_of(survey, copy)}: remove it"


async def _find_sources(clusters: Clusters, plan: Return) -> None:
    survey, group = plan.survey, plan.group
    for member in group.members:
        if not is_stopped(member.old) and {*member.progress.volumes} & {*group.copied}:
            plan.obstacles.append(
                f"{member.name} runs in the Swarm: stop it, or keep its files with --discard,"
                " which loses the changes made in Shoal"
            )
    for copy in group.copied:
        try:
            source = plan.sources[copy] = await _source(clusters, survey, group, copy)
            for user in (await source.use()).users:
                if user.service not in group.names:
                    plan.obstacles.append(
                        f"Shoal's container {user.name} uses {source.title}: stop it"
                    )
        except ClusterError as error:
            plan.obstacles.append(
                f"{error}; use --discard to return to the Swarm's old data, and lose the"
                " changes made in Shoal"
            )


async def _source(
    clusters: Clusters, survey: Survey, group: Group, copy: VolumeCopy
) -> HostVolume:
    """Locate a volume, even after `shoal volume move`."""
    used = {p.node_id for p in await places_of(clusters.shoal, copy.new_name) if p.is_claimed}
    other = used - {
        copied.new_node for copied in group.copied if copied.new_name == copy.new_name
    }
    node = other.pop() if len(other) == 1 and copy.new_node not in used else copy.new_node
    if node not in survey.shoal.nodes:
        raise NotFound(f"the host of volume {copy.new_name} has left Shoal")
    volume = volumes.in_shoal(clusters, survey, copy.new_name, node)
    await volume.check_exists()
    return volume


def extra_copies(group: Group) -> list[tuple[VolumeCopy, str]]:
    """Return per-slot volumes and the other Swarm nodes where their slot may start."""
    found = set()
    names = Counter(copy.name for copy in (*group.copied, *group.uncopied))
    for member in group.begun:
        is_by_slot = any(".Task.Slot" in mount.source for mount in named_volumes(member.spec))
        if is_by_slot and is_stopped(member.old) and mode_of(member.spec) is Mode.REPLICATED:
            own = [copy for copy in member.progress.volumes if names[copy.name] == 1]
            found |= {
                (copy, other.node) for copy in own for other in own if other.node != copy.node
            }
    return sorted(found)


def data_constraints(survey: Survey, member: Member) -> list[str]:
    """Return constraints that pin a service to the nodes with its volumes."""
    hosts = {copy.node for copy in member.progress.volumes} & survey.swarm.nodes.keys()
    others = [
        node.id
        for node in survey.swarm.nodes.values()
        if node.id not in hosts and not unmet_constraint(member.old.spec, node, {})
    ]
    if not hosts or not others or mode_of(member.spec) is not Mode.REPLICATED:
        return []
    return (
        [f"node.id=={min(hosts)}"]
        if len(hosts) == 1
        else [f"node.id!={node_id}" for node_id in others]
    )


async def go_back(clusters: Clusters, plan: Return, seconds: float) -> None:
    """Move a group back without awaiting tasks; its volumes, networks and secrets remain."""
    members = plan.group.begun
    copied = [member for member in members if member.is_copied]
    # If this command is interrupted from here on, an import recreates the services.
    moved = [
        member for member in copied if member.phase is Phase.MOVED and is_stopped(member.old)
    ]
    await services.set_phase(clusters.swarm, moved, Phase.COPIED)
    await _remove_from_shoal(clusters, plan, copied, seconds)
    if plan.sources:
        await services.set_phase(clusters.swarm, copied, Phase.RETURNING)
    for copy, source in plan.sources.items():
        print(f"Copying {source.title} back", flush=True)
        await volumes.copy_to_docker(
            source, clusters.engines[copy.node], copy.name, plan.sizes.get(copy)
        )
    for copy, host in extra_copies(plan.group):
        print(f"Copying volume {copy.name} to {plan.survey.swarm.nodes[host].name}", flush=True)
        await volumes.copy_within_swarm(
            clusters.engines[copy.node], clusters.engines[host], copy.name
        )
    # Set this before any service starts, or a rerun would overwrite its new data.
    await services.set_phase(
        clusters.swarm, [m for m in copied if is_stopped(m.old)], Phase.STOPPED
    )
    for member in members:
        constraints = data_constraints(plan.survey, member)
        if member.name in plan.finished:
            await services.leave_stopped(clusters.swarm, member, constraints)
        else:
            await services.start(clusters.swarm, member, constraints)


async def _remove_from_shoal(
    clusters: Clusters, plan: Return, members: list[Member], seconds: float
) -> None:
    there = [s for member in members if (s := plan.survey.shoal.services.get(member.name))]
    for service in there:
        print(f"Removing {service.name} from Shoal", flush=True)
        with suppress(NotFound):
            await clusters.shoal.send("DELETE", f"/services/{service.id}")
    await services.wait_until_stopped(clusters.shoal, there, seconds)

    async def users() -> str:
        found = [
            user for source in plan.sources.values() for user in (await source.use()).users
        ]
        return f"{found[0].name} to stop" if found else ""

    await services.wait(users, seconds)
