"""Converts Swarm specs for Shoal, and finds the nodes that hold their volumes. Pure."""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from shoal.cli.client import DEFAULT_SOCKET
from shoal.cli.migrate.inventory import (
    Network,
    Node,
    Service,
    container_of,
    has_ended,
    placement_of,
)
from shoal.cli.migrate.progress import LABEL, NOWHERE, Progress, VolumeCopy, progress_of
from shoal.cli.migrate.survey import Engine, Survey, Volume
from shoal.model import objects
from shoal.model.apps.one_shot import job_mode
from shoal.model.container import DriverConfig, Mount, VolumeOptions
from shoal.model.defaults import Mode, endpoint_of, is_host_port, is_job, mode_of, replicas_of
from shoal.model.ids import NodeID
from shoal.model.services import constraints
from shoal.model.services.template import Context, expand
from shoal.model.shoal_labels import AT_UPDATES, JOB_SCHEDULE
from shoal.model.spec.network import VXLAN_IDS
from shoal.model.spec.service import Replicated, ServiceMode, ServiceSpec
from shoal.model.states import NodeRole

DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
_SERVICE_ID = re.compile(r"\{\{\s*\.Service\.ID\s*\}\}")
_OF_ONE_TASK = re.compile(r"\{\{.*\.Task\.(ID|Name)")


def first_progress(survey: Survey, service: Service) -> Progress:
    """Return the state to record for a service that is about to stop."""
    chosen = {
        (port.protocol, port.target_port): port
        for port in service.endpoint.ports
        if port not in endpoint_of(service.spec).ports
    }
    copies = set(_copies(survey, service))
    if _moves_as_job(survey, service):
        # A job that ran on another node than the service left a same-named volume without the
        # data.
        taken = _volumes_of_services(survey)
        copies = {copy for copy in copies if copy.name not in taken}
    return Progress(
        replicas=replicas_of(service.spec),
        running=sum(task.runs for task in survey.swarm.tasks.get(service.id, ())),
        ports=tuple(
            port
            if port.published_port or is_host_port(port)
            else chosen.pop((port.protocol, port.target_port), port)
            for port in endpoint_of(service.spec).ports
        ),
        volumes=tuple(sorted(copies)),
        has_ended=_stays_ended(survey, service),
    )


def _stays_ended(survey: Survey, service: Service) -> bool:
    """A service with published ports has to be stopped, so that the Swarm frees them."""
    if stored := progress_of(service):
        return stored.has_ended
    if NOWHERE in placement_of(service.spec).constraints:  # `--back` has left it finished
        return True
    is_scaled_down = mode_of(service.spec) is Mode.REPLICATED and not replicas_of(service.spec)
    has_ports = bool(endpoint_of(service.spec).ports)
    return has_ended(survey.swarm, service) and not (is_scaled_down or has_ports)


def _moves_as_job(survey: Survey, service: Service) -> bool:
    return is_job(service.spec) or _stays_ended(survey, service)


def _volumes_of_services(survey: Survey) -> set[str]:
    return {
        copy.name
        for service in survey.swarm.services.values()
        if not _moves_as_job(survey, service)
        for copy in (progress_of(service) or first_progress(survey, service)).volumes
    }


def named_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts of volumes that outlive a task."""
    return [
        mount
        for mount in container_of(spec).mounts
        if mount.type == "volume" and mount.source and not _OF_ONE_TASK.search(mount.source)
    ]


def last_hosts(survey: Survey, service: Service) -> list[tuple[str, str]]:
    """Return each slot with the node where it last ran, which has its newest data."""
    tasks = survey.swarm.tasks.get(service.id, [])
    wanted = {t.slot or t.node_id for t in tasks if t.desired_state in ("running", "ready")}
    found = {
        str(task.slot or task.node_id): task.node_id
        for task in sorted(tasks, key=lambda task: task.runs)
        if task.status.container_status.container_id
        and task.node_id in survey.swarm.nodes
        and (not wanted or task.slot or task.node_id in wanted)
        and task.desired_state != "remove"
    }
    return sorted(found.items())


def _copies(survey: Survey, service: Service) -> Iterator[VolumeCopy]:
    """Yield a service's volumes to copy; without tasks, search all ready nodes."""
    places = last_hosts(survey, service) or [
        (slot, node.id)
        for node in survey.swarm.nodes.values()
        if node.is_ready
        for slot in _possible_slots(survey.engines.get(node.id, Engine()))
    ]
    for mount in named_volumes(service.spec):
        driver = (mount.volume_options or VolumeOptions()).driver_config or DriverConfig()
        assumed = Volume(name="", driver=driver.name or "local", options=driver.options)
        for slot, node in places:
            name = _volume_name(mount, service, slot, survey.swarm.nodes[node])
            engine, new = survey.engines.get(node), survey.successors.get(node)
            volume = engine.volumes.get(name) if engine else assumed
            if volume and volume.is_directory:
                yield VolumeCopy(
                    name=name,
                    node=node,
                    new_name=_volume_name(mount, service, slot, new) if new else name,
                    new_node=new.id if new else "",
                )


def _possible_slots(engine: Engine) -> set[str]:
    return {"1", *re.findall(r"(?<!\d)[1-9]\d?(?!\d)", " ".join(engine.volumes))}


def _volume_name(mount: Mount, service: Service, slot: str, node: Node) -> str:
    context = Context(
        service_id=service.id,
        service_name=service.name,
        service_labels=service.spec.labels,
        node_id=node.id,
        node_hostname=node.name,
        node_architecture=node.description.platform.architecture,
        task_slot=slot if slot.isdecimal() else node.id,
    )
    return expand(mount.source, context)


def new_spec(survey: Survey, service: Service, progress: Progress) -> ServiceSpec:
    """Return the spec for Shoal, with the IDs of secrets and configs that exist there."""
    spec, container, placement = (
        service.spec,
        container_of(service.spec),
        placement_of(service.spec),
    )
    secrets = {name: secret.id for name, secret in survey.shoal.secrets.items()}
    configs = {name: config.id for name, config in survey.shoal.configs.items()}
    container = replace(
        container,
        mounts=tuple(_new_mount(survey, service, mount) for mount in container.mounts),
        secrets=tuple(
            replace(secret, secret_id=secrets.get(secret.secret_name, secret.secret_id))
            for secret in container.secrets
        ),
        configs=tuple(
            replace(config, config_id=configs.get(config.config_name, config.config_id))
            for config in container.configs
        ),
    )
    rules = (_new_constraint(survey, rule) for rule in placement.constraints if rule != NOWHERE)
    placement = replace(placement, constraints=tuple(rules))
    scaled = ServiceMode(replicated=Replicated(replicas=progress.replicas))
    labels = {key: value for key, value in spec.labels.items() if key != LABEL}
    if progress.has_ended:
        spec = replace(spec, mode=job_mode(spec.mode), update_config=None, rollback_config=None)
    if is_job(spec):
        labels.setdefault(JOB_SCHEDULE, AT_UPDATES)
    return replace(
        spec,
        labels=labels,
        mode=scaled if mode_of(spec) is Mode.REPLICATED else spec.mode,
        task_template=replace(
            spec.task_template, container_spec=container, placement=placement
        ),
        endpoint_spec=replace(endpoint_of(spec), ports=progress.ports),
    )


def _new_mount(survey: Survey, service: Service, mount: Mount) -> Mount:
    if mount.type != "volume":
        return (
            replace(mount, source=DEFAULT_SOCKET) if mount.source in DOCKER_SOCKETS else mount
        )
    # Docker ignores a spec's driver where the volume exists, as after `docker volume create`.
    found = [
        e.volumes[mount.source] for e in survey.engines.values() if mount.source in e.volumes
    ]
    options = mount.volume_options or VolumeOptions()
    if found and not any(volume.is_directory for volume in found):
        driver = DriverConfig(name=found[0].driver, options=found[0].options)
        return replace(mount, volume_options=replace(options, driver_config=driver))
    return replace(mount, source=_SERVICE_ID.sub(service.id, mount.source))


def _new_constraint(survey: Survey, text: str) -> str:
    rule = constraints.parse(text)
    for node, new in survey.successors.items():
        old = survey.swarm.nodes[node]
        before, after = {
            "node.id": (old.id, new.id),
            "node.hostname": (old.name, new.name),
            "node.ip": (old.status.addr, new.status.addr),
        }.get(rule.key.lower(), ("", ""))
        if before != after and before.lower() == rule.value.lower():
            return f"{rule.key}{'==' if rule.equal else '!='}{after}"
    return text


def new_network(network: Network) -> Network:
    options = {key: value for key, value in network.options.items() if key != VXLAN_IDS}
    return replace(network, id="", options=options)


def new_labels(survey: Survey, node: Node) -> dict[str, str]:
    """Return the labels that a Shoal node inherits from its Swarm node."""
    return {
        key: value
        for old, new in survey.successors.items()
        if new.id == node.id
        for key, value in survey.swarm.nodes[old].spec.labels.items()
        if key not in node.spec.labels
    }


def unmet_constraint(spec: ServiceSpec, node: Node, more_labels: dict[str, str]) -> str:
    """Return a constraint that the node does not meet, or ""."""
    described = objects.Node(
        id=NodeID(node.id),
        spec=replace(node.spec, labels={**more_labels, **node.spec.labels}),
        role=NodeRole(node.spec.role),
        addr=node.status.addr,
        description=objects.NodeDescription(
            hostname=node.name,
            platform=node.description.platform,
            engine=objects.EngineDescription(labels=node.description.engine.labels),
        ),
    )
    rules = constraints.parse_all(
        rule for rule in placement_of(spec).constraints if rule != NOWHERE
    )
    unmet = constraints.first_unmet(rules, described)
    return unmet.text if unmet else ""
