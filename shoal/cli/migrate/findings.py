"""Finds the problems that block a group's migration, and warnings for the user. Pure."""

from collections.abc import Iterable, Iterator, Set

from shoal.cli.client import DEFAULT_SOCKET
from shoal.cli.migrate.groups import Group, Member, Needs, is_stopped
from shoal.cli.migrate.inventory import (
    Inventory,
    Node,
    container_of,
    has_ended,
    last_states,
    placement_of,
)
from shoal.cli.migrate.progress import NOWHERE, VolumeCopy
from shoal.cli.migrate.survey import Survey
from shoal.cli.migrate.translation import (
    DOCKER_SOCKETS,
    last_hosts,
    named_volumes,
    new_labels,
    new_network,
    unmet_constraint,
)
from shoal.model.defaults import ingress_ports, is_host_port, is_job, protocol_of, restart_rule
from shoal.model.errors import ClusterError
from shoal.model.formats.port_ranges import with_ranges
from shoal.model.problems.hidden_clients import hidden_client_warnings
from shoal.model.states import RestartCondition
from shoal.model.validate.network import check_network
from shoal.model.validate.service import check_service
from shoal.model.volumes.local_volumes import volume_warnings


def title_of(survey: Survey, copy: VolumeCopy) -> str:
    node = survey.swarm.nodes.get(copy.node)
    return f"volume {copy.name} on {node.name if node else copy.node}"


def obstacles(survey: Survey, group: Group) -> Iterator[str]:
    for member in group.begun:
        if not is_stopped(member.old):
            yield (
                f"{member.name} was started again in the Swarm: stop it there, or finish that"
                " with --back --discard, which loses the changes made in Shoal"
            )
    for member in group.pending:
        yield from (f"{member.name}: {problem}" for problem in _of_service(survey, member))
        yield from (f"{member.name}: {problem}" for problem in _of_placement(survey, member))
    yield from unfinished_jobs(survey.swarm, "the Swarm", group.pending)
    yield from object_obstacles(survey, group.needs)
    targets: dict[tuple[str, str], VolumeCopy] = {}
    for copy in group.uncopied:
        title = title_of(survey, copy)
        yield from access_obstacles(survey, group, copy)
        if copy.new_node not in survey.shoal.nodes:
            yield f"{title} has no node in Shoal: join that host, or add --node OLD=NEW"
        elif (other := targets.setdefault((copy.new_name, copy.new_node), copy)) != copy:
            yield (
                f"{title} and {title_of(survey, other)} would be copied to the same"
                " node: change --node"
            )


def unfinished_jobs(cluster: Inventory, where: str, members: Iterable[Member]) -> Iterator[str]:
    """Report unfinished jobs, which cannot be resumed elsewhere or safely rerun."""
    for member in members:
        job = cluster.services.get(member.name) if is_job(member.spec) else None
        if job and any(task.is_unfinished for task in cluster.tasks.get(job.id, ())):
            yield f"job {job.name} has not finished in {where}: wait for it, or remove it"


def access_obstacles(survey: Survey, group: Group, copy: VolumeCopy) -> Iterator[str]:
    """Yield reasons why a Swarm volume cannot be copied safely."""
    title, engine = title_of(survey, copy), survey.engines.get(copy.node)
    if copy.node not in survey.swarm.nodes:
        yield f"{title}: that node has left the Swarm"
    elif engine is None:
        address = survey.swarm.nodes[copy.node].status.addr
        yield f"{title} needs that host's Docker: add --from ssh://root@{address}"
    for container in engine.containers if engine else ():
        if (
            container.is_live
            and container.uses(copy.name)
            and container.service not in group.names
        ):
            yield f"container {container.name} uses {title}: stop it"


def object_obstacles(survey: Survey, needs: Needs) -> Iterator[str]:
    for name in needs.networks:
        try:
            if name not in survey.shoal.networks:
                check_network(new_network(survey.swarm.networks[name]))
        except ClusterError as error:
            yield f"network {name}: {error}. Create one of that name in Shoal"
    for name in needs.configs:
        there = survey.shoal.configs.get(name)
        if there and there.spec.data != survey.swarm.configs[name].spec.data:
            yield f"Shoal already has a config {name} with different content: remove it"


def _of_service(survey: Survey, member: Member) -> Iterator[str]:
    try:
        check_service(member.spec)
    except ClusterError as error:
        yield str(error)
    if member.name in survey.shoal.services and not member.is_copied:
        yield "Shoal already has a service with that name: remove one of the two"
    for other in survey.shoal.services.values():
        for port in member.progress.ports if other.name != member.name else ():
            theirs = other.endpoint.ports
            theirs = ingress_ports(theirs) if is_host_port(port) else theirs
            number, protocol = port.published_port, protocol_of(port)
            if number and (number, protocol) in {
                (p.published_port, protocol_of(p)) for p in theirs
            }:
                yield (
                    f"Shoal's service {other.name} publishes port {number}/{protocol}: free it"
                )


def _of_placement(survey: Survey, member: Member) -> Iterator[str]:
    """Yield placement problems.

    A task that cannot run on its volume's node would start elsewhere, without its data.
    """
    refusals = {key: _refusal(survey, member, node) for key, node in survey.shoal.nodes.items()}
    hosts = sorted({copy.new_node for copy in member.progress.volumes} & refusals.keys())
    if member.progress.running:
        yield from (f"its volumes go to {refusals[host]}" for host in hosts if refusals[host])
        if not hosts and all(refusals.values()):
            yield f"no Shoal node can run it, for example {min(refusals.values())}"
    if member.phase is None and any(
        ".Task.Slot" in m.source for m in named_volumes(member.spec)
    ):
        running = [t.slot for t in survey.swarm.tasks.get(member.old.id, ()) if t.runs]
        if (last := max(running, default=0)) > member.progress.replicas:
            yield f"Shoal would have no slot {last} for that slot's volume: scale it to {last}"


def _refusal(survey: Survey, member: Member, node: Node) -> str:
    if not node.is_ready or node.spec.availability != "active":
        return f"{node.name}, which accepts no tasks"
    unmet = unmet_constraint(member.spec, node, new_labels(survey, node))
    return unmet and f"{node.name}, which does not meet {unmet} in Shoal"


def notes(survey: Survey, group: Group) -> Iterator[str]:
    for member in group.pending:
        yield from (f"{member.name}: {note}" for note in _notes_of_service(survey, member))
    networks = group.needs.networks
    for engine in survey.engines.values():
        for container in engine.containers:
            shared = container.network_settings.networks.keys() & networks
            if shared and container.is_live and not container.service:
                yield (
                    f"container {container.name} is not migrated, and loses its peers on"
                    f" {min(shared)}"
                )


def _notes_of_service(survey: Survey, member: Member) -> Iterator[str]:
    yield from volume_warnings(member.spec)
    yield from hidden_client_warnings(member.spec)
    yield from _second_runs(survey, member)
    yield from _unfinished_work(survey, member)
    yield from _changed_constraints(member)
    kept = ingress_ports(member.progress.ports) if is_job(member.spec) else ()
    for ports in with_ranges(f"port {p.published_port}/{protocol_of(p)}" for p in kept):
        yield f"the Swarm keeps {ports} open until you remove the job there"
    for path in _unnamed_volumes(survey, member):
        yield f"LOSES {path}, an anonymous volume, as on any update"
    names = [copy.name for copy in member.progress.volumes]
    if len(set(names)) < len(names) and not member.phase and not last_hosts(survey, member.old):
        yield "has no task, and several nodes may have its volume: remove the stale copies"
    for mount in container_of(member.old.spec).mounts:
        if mount.source in DOCKER_SOCKETS:
            yield f"gets {DEFAULT_SOCKET} instead of Docker's socket"
        elif mount.type == "bind":
            yield f"{mount.source} is not copied: its nodes in Shoal need that path"
    for mount in named_volumes(member.spec):
        driver = mount.volume_options and mount.volume_options.driver_config
        if driver and (driver.options or driver.name not in ("", "local")):
            source = driver.options.get("device", driver.name)
            yield f"volume {mount.source} is not copied: Shoal mounts {source} too"
    yield from _external_volumes(member)


def _external_volumes(member: Member) -> Iterator[str]:
    """Tell of the volumes whose driver the import has looked up, because no spec has it."""
    for old, new in zip(
        named_volumes(member.old.spec), named_volumes(member.spec), strict=True
    ):
        options = old.volume_options
        if options != new.volume_options and not (options and options.driver_config):
            yield (
                f"its stack file lacks the driver and options of volume {new.source}: before"
                " you deploy that file, add them there, or create the volume on each Shoal node"
            )


def _changed_constraints(member: Member) -> Iterator[str]:
    old_rules = (rule for rule in placement_of(member.old.spec).constraints if rule != NOWHERE)
    for old, new in zip(old_rules, placement_of(member.spec).constraints, strict=True):
        if old != new:
            yield f"its constraint {old} becomes {new}: change that in its stack file too"


def _second_runs(survey: Survey, member: Member) -> Iterator[str]:
    """Tell of a service that may be meant to run once, and that starts in Shoal."""
    if member.phase or is_job(member.spec) or is_stopped(member.old):
        return
    condition = restart_rule(member.spec).condition
    if has_ended(survey.swarm, member.old):
        yield (
            "has ended, but starts again in Shoal, because it publishes ports. If it must not"
            " run again, remove it from the Swarm"
        )
    elif condition is not RestartCondition.ANY:
        yield (
            f"has the restart condition {condition.value}, and starts again in Shoal. If it is"
            " meant to run once, wait until it has finished"
        )


def _unfinished_work(survey: Survey, member: Member) -> Iterator[str]:
    """A deploy takes the job that such a service becomes for a completed one."""
    states = set(last_states(survey.swarm, member.old)) - {"complete"}
    if member.progress.has_ended and states:
        yield (
            f"has not completed in the Swarm (its last task is {min(states)}), and neither the"
            " import nor a deploy of the unchanged file runs it. If it is needed, name it in"
            " `shoal deploy`"
        )


def _unnamed_volumes(survey: Survey, member: Member) -> Iterator[str]:
    kept = {mount.target.rstrip("/") for mount in named_volumes(member.spec)}
    for engine in survey.engines.values():
        for container in engine.containers:
            for point in container.mounts if container.service == member.name else ():
                if container.is_live and point.name and point.destination not in kept:
                    yield point.destination


def replaceable_secrets(survey: Survey, needs: Needs) -> set[str]:
    """Return needed secrets that no Shoal service uses yet, so can be replaced."""
    containers = (container_of(service.spec) for service in survey.shoal.services.values())
    used = {secret.secret_name for container in containers for secret in container.secrets}
    return (survey.shoal.secrets.keys() & needs.secrets) - used


def spare_objects(survey: Survey, needs: Needs, unfilled: Set[str]) -> tuple[Needs, list[str]]:
    """Return the unreferenced Swarm objects to copy, and reasons for skipped ones."""
    swarm, shoal = survey.swarm, survey.shoal
    networks = {
        name: list(object_obstacles(survey, Needs(networks=[name])))
        for name in sorted(swarm.networks.keys() - shoal.networks - {*needs.networks})
    }
    secrets = swarm.secrets.keys() - shoal.secrets - {*needs.secrets}
    spare = Needs(
        networks=[name for name, refusals in networks.items() if not refusals],
        configs=sorted(swarm.configs.keys() - shoal.configs - {*needs.configs}),
        secrets=sorted(secrets - unfilled),
    )
    return spare, [
        *(refusal for refusals in networks.values() for refusal in refusals),
        *(f"secret {name}: not filled in" for name in sorted(secrets & unfilled)),
    ]
