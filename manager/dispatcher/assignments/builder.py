"""Builds a node's assignments (its desired state) and their diffs. Pure.

`shared_assignments` builds the part common to all nodes once per change: published ports, mesh
peers, managers. `assignments_for` adds a node's own tasks, networks, secrets and configs.
Agents receive only diffs.
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence

import msgspec

from manager.dispatcher.assignments.host_binds import with_host_binds
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.assignments.networks import (
    assigned_network,
    networks_of_node,
    task_networks,
)
from manager.dispatcher.assignments.peers import peers_in, with_peer
from manager.dispatcher.assignments.secrets_and_configs import (
    OpenSecret,
    ResolvedContainer,
    resolve_secrets_and_configs,
)
from manager.ingress.backends import is_routed, routed_ports
from manager.ingress.traefik_service import is_proxy_spec
from manager.state.app_policies.dockerenv import default_of
from manager.state.app_policies.restart_policy import restart_rule_of
from manager.state.app_policies.unattended_tasks import is_backend
from manager.state.app_policies.unhealthy_tasks import keeps_published_ports
from manager.state.ip_versions import ip_version_of
from manager.state.pull_policies import is_never_pulled
from manager.state.serving import is_deployed_app, is_last_to_stop, is_on_down_node
from manager.state.view import View, ingress_of, managers_in
from shoal.model import shoal_labels
from shoal.model.apps.versions import app_of
from shoal.model.assignment import (
    AssignedNetwork,
    AssignedTask,
    Assignments,
    Backend,
    Difference,
    IngressPort,
    IngressSet,
    ManagerAddress,
    ManagerSet,
    MeshPart,
    Payload,
    Peer,
    mesh_prefix6,
)
from shoal.model.changes import Failure
from shoal.model.defaults import (
    endpoint_of,
    image_registry,
    ingress_ports,
    is_host_port,
    is_on_host_network,
    protocol_of,
)
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Node, NodeDescription, Service, Task
from shoal.model.run_options import run_options
from shoal.model.services.resources import resource_environment
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand_container
from shoal.model.sidecars import NamespaceOwners
from shoal.model.spec.service import PortConfig, ServiceSpec
from shoal.model.spec.task import ContainerSpec, SecretReference
from shoal.model.states import NodeState, TaskState
from shoal.model.task_labels import SERVICE_ID_LABEL, SERVICE_NAME_LABEL, TASK_NAME_LABEL

NOTHING_ASSIGNED = Assignments()


class SharedAssignments(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the assignments that all nodes share; a node is left out of its own peers."""

    ingress: IngressSet = IngressSet()
    peers: tuple[Peer, ...] = ()
    managers: ManagerSet = ManagerSet()
    port: int = 4789
    prefix6: str = ""
    network: AssignedNetwork | None = None
    failures: tuple[Failure, ...] = ()
    trust: str = ""


def shared_assignments(view: View, peers: tuple[Peer, ...] | None = None) -> SharedAssignments:
    """Return the published ports with their running tasks, the mesh and the managers."""
    cluster, mesh = view.cluster(), ingress_of(view)
    failures: list[Failure] = []
    return SharedAssignments(
        ingress=IngressSet(ports=tuple(_ingress(view, failures))),
        peers=peers_in(view) if peers is None else peers,
        managers=ManagerSet(
            managers=tuple(
                ManagerAddress(node_id=node.id, address=address, hostname=node.hostname)
                for identity, address in managers_in(view).items()
                if (node := view.node(identity)) is not None
            )
        ),
        port=cluster.data_path_port if cluster is not None else 4789,
        trust=cluster.trust if cluster is not None else "",
        prefix6=mesh_prefix6(cluster.id) if cluster is not None else "",
        network=assigned_network(mesh) if mesh is not None and mesh.allocated else None,
        failures=tuple(failures),
    )


def manager_fields(node: object) -> tuple[object, ...]:
    """Return what the list of managers takes from a node."""
    if not isinstance(node, Node) or node.manager is None:
        return ()
    return node.manager, node.spec.role, node.hostname


def _ingress(view: View, failures: list[Failure]) -> Iterable[IngressPort]:
    """Yield all services' published ports; record errors in `failures` and go on."""
    for service in view.services():
        try:
            yield from tuple(_published_ports(view, service))
        except Exception as error:  # noqa: BLE001 - one service's error must not stop the others
            failures.append(Failure(service.id, error))


def _published_ports(view: View, service: Service) -> Iterable[IngressPort]:
    ports = ingress_ports(service.endpoint.ports)
    if not ports:
        return
    tasks = view.tasks_of_service(service.id)
    serving = [task for task in tasks if is_backend(view, task)]
    serving = serving or [task for task in tasks if keeps_published_ports(view, task)]
    specs = {task.spec_version: task.service_spec for task in serving}
    is_app = is_deployed_app(view, app_of(service.spec.labels))
    for port in ports:
        targets = _own_targets(port, specs) if is_app else {}
        targets = targets or dict.fromkeys(specs, port.target_port)
        yield IngressPort(
            protocol=port.protocol or "tcp",
            published=port.published_port,
            backends=tuple(
                Backend(address=address, port=targets[task.spec_version], node_id=task.node_id)
                for task in serving
                if task.node_id is not None and task.spec_version in targets
                for address in task.status.addresses[:1]
            ),
            local_only=shoal_labels.is_on(service.spec.labels, shoal_labels.LOCAL_ONLY),
            draining=tuple(_draining_proxies(view, service, port)),
            ip_version=ip_version_of(service.spec, port),
        )


def _draining_proxies(view: View, service: Service, port: PortConfig) -> Iterable[Backend]:
    """A QUIC connection, unlike other UDP flows, cannot go on with another task."""
    is_quic = protocol_of(port) == "udp" and is_proxy_spec(service.spec)
    for task in view.tasks_of_service(service.id) if is_quic else ():
        is_stopping = not task.wanted and task.status.state is TaskState.RUNNING
        if is_stopping and task.node_id is not None and not is_on_down_node(view, task):
            for address in task.status.addresses[:1]:
                yield Backend(address=address, port=port.target_port, node_id=task.node_id)


def _own_targets(port: PortConfig, specs: Mapping[int, ServiceSpec]) -> dict[int, int]:
    """Return the container port behind a published one, for each spec version that has it.

    An old task keeps the port that it was started with. One that was started without the
    published port or its target may not listen there.
    """
    targets = {}
    for version, spec in specs.items():
        for own in ingress_ports(endpoint_of(spec).ports):
            if protocol_of(own) != protocol_of(port):
                continue
            if own.published_port == port.published_port:
                targets[version] = own.target_port
            elif own.target_port == port.target_port:
                targets.setdefault(version, own.target_port)
    return targets


def _used_by(node: NodeID, port: IngressPort) -> IngressPort:
    """Return a port with the backends that a node uses: its own tasks, if it has any."""
    own = tuple([backend for backend in port.backends if backend.node_id == node])
    return msgspec.structs.replace(port, backends=own) if own or port.local_only else port


class DecryptedSecrets(msgspec.Struct, frozen=True):
    """Decrypted registry credentials by service, and a function that decrypts secrets."""

    credentials: Mapping[ServiceID, str]
    open_secret: OpenSecret
    source_login: Callable[[ServiceSpec], str] = lambda _: ""

    def credentials_of(self, view: View, task: Task) -> str:
        """Return the service's login if the task uses its registry, or the git source's."""
        text = self.credentials.get(task.service_id, "")
        service = view.service(task.service_id) if text else None
        if service and image_registry(service.spec) != image_registry(task.service_spec):
            text = ""
        return text or self.source_login(task.service_spec)


class _BuiltTask(msgspec.Struct, frozen=True):
    """A cached task assignment and its inputs; reused while they are unchanged."""

    task: Task
    description: NodeDescription | None
    registry_auth: str
    drained: bool
    assigned: AssignedTask
    resolved: ResolvedContainer


class TaskAssignments:
    """Caches one session's task assignments, rebuilding each only when its inputs change.

    A task that cannot be built keeps its last assignment, or is assigned so that the agent
    rejects it; the error is added to `failures`.
    """

    def __init__(self) -> None:
        self._built: dict[TaskID, _BuiltTask] = {}
        self.failures: list[Failure] = []

    def of(
        self,
        view: View,
        task: Task,
        node: Node,
        decrypted: DecryptedSecrets,
        *,
        drained: bool,
        registry_auth: str | None = None,
    ) -> tuple[AssignedTask, ResolvedContainer]:
        """Return one task's assignment; the same objects as before if nothing changed.

        `registry_auth`: the task's credentials, if the caller has already decrypted them.
        """
        known = self._built.get(task.id)
        if registry_auth is None:
            registry_auth = decrypted.credentials_of(view, task)
        if (
            known is not None
            and known.task is task
            and known.description is node.description
            and known.drained is drained
            and known.registry_auth == registry_auth
            and known.assigned.routed_ports == routed_ports(view, task)
        ):
            return known.assigned, known.resolved
        try:
            made, resolved = _assigned(view, task, node, decrypted, drained=drained)
        except Exception as error:  # noqa: BLE001 - one task's error must not stop the others
            self.failures.append(Failure(task.id, error))
            before = (known.assigned, known.resolved) if known is not None else None
            made, resolved = _assigned_despite_error(before, task, error, drained=drained)
        if known is not None and known.assigned == made:
            made = known.assigned
        self._built[task.id] = _BuiltTask(
            task, node.description, registry_auth, drained, made, resolved
        )
        return made, resolved

    def outdated(self, view: View, node: NodeID) -> list[TaskID]:
        """Return the node's tasks that are new, or have changed since they were built."""
        return [
            task.id
            for task in view.tasks_of_node(node)
            if task.status.state >= TaskState.ASSIGNED
            and ((known := self._built.get(task.id)) is None or known.task is not task)
        ]

    def keep(self, tasks: Container[TaskID]) -> None:
        """Evict every task that is not in `tasks` from the cache."""
        for task in [known for known in self._built if known not in tasks]:
            del self._built[task]


def assignments_for(
    view: View,
    node: NodeID,
    shared: SharedAssignments,
    networks: NetworkAssignments,
    decrypted: DecryptedSecrets,
    drained: Callable[[Task], bool],
    task_assignments: TaskAssignments,
) -> Assignments:
    """Return the complete assignments of one node; empty if the node does not exist.

    Ended tasks stay assigned as long as they are in the store, so that the agent keeps their
    containers and logs. An orphan may still run, unknown to the scheduler, so it is left out:
    the agent then removes it before it starts another task on its volumes.
    """
    found = view.node(node)
    if found is None:
        return NOTHING_ASSIGNED
    tasks: dict[TaskID, AssignedTask] = {}
    secrets: dict[str, Payload] = {}
    configs: dict[str, Payload] = {}
    logins: dict[tuple[ServiceID, int], str] = {}
    for task in view.tasks_of_node(node):
        if task.status.state < TaskState.ASSIGNED or task.status.state is TaskState.ORPHANED:
            continue
        if (version := (task.service_id, task.spec_version)) not in logins:
            logins[version] = decrypted.credentials_of(view, task)
        tasks[task.id], resolved = task_assignments.of(
            view, task, found, decrypted, drained=drained(task), registry_auth=logins[version]
        )
        for payload in resolved.secrets:
            secrets[payload.id] = payload
        for payload in resolved.configs:
            configs[payload.id] = payload
    task_assignments.keep(tasks)
    assigned_networks = [networks.of(view, network) for network in networks_of_node(view, node)]
    # A new node is about to get its subnet, and with it the whole mesh part again.
    gets_peers = found.subnet or found.state is not NodeState.UNKNOWN
    existing = [network for network in assigned_networks if network is not None]
    return Assignments(
        tasks=tasks,
        secrets=secrets,
        configs=configs,
        networks={entry.network.id: entry.network for entry in existing},
        endpoints=_merged([entry.endpoints for entry in existing]),
        services=_merged([entry.services for entry in existing]),
        mesh=MeshPart(
            subnet=found.subnet,
            port=shared.port,
            peers=with_peer(shared.peers, node, None) if gets_peers else (),
            prefix6=shared.prefix6,
            ingress=shared.network,
        ),
        ingress=IngressSet(ports=tuple(_used_by(node, port) for port in shared.ingress.ports)),
        managers=shared.managers,
        role=found.assigned_role.value,
        trust=shared.trust,
    )


def _assigned(
    view: View, task: Task, node: Node, decrypted: DecryptedSecrets, *, drained: bool
) -> tuple[AssignedTask, ResolvedContainer]:
    spec = task.service_spec
    name = task.name
    container = spec.task_template.container_spec or ContainerSpec()
    context = context_of(task, node)
    expanded = expand_container(container, context)
    resolved = resolve_secrets_and_configs(view, task, expanded, context, decrypted.open_secret)
    owners = view.keyed(NamespaceOwners, task.id)
    assigned = AssignedTask(
        id=task.id,
        service_id=task.service_id,
        service_name=spec.name,
        name=name,
        slot=task.slot,
        desired_state=task.desired_state,
        container=_with_claims(resolved.container, task),
        labels={**container.labels, **system_labels(task, name)} if task.service_id else {},
        resources=spec.task_template.resources,
        ports=_host_ports(task),
        log_driver=spec.task_template.log_driver or task.log_driver,
        registry_auth=decrypted.credentials_of(view, task),
        networks=task_networks(task),
        drained=drained,
        routed=not task.wanted and is_routed(view, task),
        routed_ports=routed_ports(view, task),
        is_last=is_last_to_stop(view, task),
        host_network=is_on_host_network(spec.task_template),
        run_options=run_options(spec.labels),
        namespace_owners=owners.by_service if owners is not None else {},
        restart_condition=restart_rule_of(view, spec).condition.value,
        attached=task.attached.container_id if task.attached is not None else "",
        dockerenv=default_of(view, view.service(task.service_id)).value,
        is_never_pulled=is_never_pulled(view, spec),
    )
    return with_host_binds(view, task, assigned), resolved


def _with_claims(container: ContainerSpec, task: Task) -> ContainerSpec:
    """Return the container with the task's generic resources in its environment."""
    claims = resource_environment(task.generic_resources)
    if not claims:
        return container
    return msgspec.structs.replace(container, env=(*container.env, *claims))


def _assigned_despite_error(
    before: tuple[AssignedTask, ResolvedContainer] | None,
    task: Task,
    error: Exception,
    *,
    drained: bool,
) -> tuple[AssignedTask, ResolvedContainer]:
    """Return a fallback assignment after an error, so the task is not stopped.

    A known task keeps its last assignment with the current desired state. A new one gets a
    secret that is missing, so that the agent rejects it with this error.
    """
    if before is not None:
        known, resolved = before
        assigned = msgspec.structs.replace(
            known, desired_state=task.desired_state, drained=drained
        )
        return assigned, resolved
    missing = f"{task.id}.failed"
    sentence = f"internal error: the manager cannot build the task's assignment: {error!r}"
    container = ContainerSpec(
        secrets=(SecretReference(secret_id=missing, secret_name=missing),)
    )
    assigned = AssignedTask(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_spec.name,
        name=task.name,
        slot=task.slot,
        desired_state=task.desired_state,
        container=container,
        drained=drained,
    )
    return assigned, ResolvedContainer(
        container, secrets=(Payload(id=missing, error=sentence),)
    )


def _host_ports(task: Task) -> tuple[PortConfig, ...]:
    return tuple(filter(is_host_port, endpoint_of(task.service_spec).ports))


def system_labels(task: Task, name: str) -> dict[str, str]:
    """Return the labels that Swarm puts on every container of a service."""
    return {
        "com.docker.swarm.node.id": task.node_id or "",
        SERVICE_ID_LABEL: task.service_id,
        SERVICE_NAME_LABEL: task.service_spec.name,
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        TASK_NAME_LABEL: name,
    }


def _merged[K, V](mappings: Sequence[Mapping[K, V]]) -> Mapping[K, V]:
    """Merge the mappings; a single one is returned as it is."""
    if len(mappings) == 1:
        return mappings[0]
    found: dict[K, V] = {}
    for mapping in mappings:
        found.update(mapping)
    return found


def difference(old: Assignments, new: Assignments) -> Difference | None:
    """Return the changes between two sets of assignments; None if there are none."""
    found = Difference(
        tasks=_changed_values(old.tasks, new.tasks),
        removed_tasks=_removed_keys(old.tasks, new.tasks),
        secrets=_changed_values(old.secrets, new.secrets),
        removed_secrets=_removed_keys(old.secrets, new.secrets),
        configs=_changed_values(old.configs, new.configs),
        removed_configs=_removed_keys(old.configs, new.configs),
        mesh=new.mesh if new.mesh != old.mesh else None,
        ingress=new.ingress if new.ingress != old.ingress else None,
        managers=new.managers if new.managers != old.managers else None,
        role=new.role if new.role != old.role else None,
        trust=new.trust if new.trust != old.trust else None,
        networks=_changed_values(old.networks, new.networks),
        removed_networks=_removed_keys(old.networks, new.networks),
        endpoints=_changed_values(old.endpoints, new.endpoints),
        removed_endpoints=_removed_keys(old.endpoints, new.endpoints),
        services=_changed_values(old.services, new.services),
        removed_services=_removed_keys(old.services, new.services),
        volumes=new.volumes if new.volumes != old.volumes else None,
        mesh_topology=new.mesh_topology if new.mesh_topology != old.mesh_topology else None,
    )
    return found if found != Difference() else None


def complete_difference(new: Assignments) -> Difference:
    """Return a full set as a diff from empty, including all scalar fields."""
    found = difference(NOTHING_ASSIGNED, new) or Difference()
    return msgspec.structs.replace(
        found,
        mesh=new.mesh,
        ingress=new.ingress,
        managers=new.managers,
        role=new.role,
        trust=new.trust,
    )


def _changed_values[K, V](old: Mapping[K, V], new: Mapping[K, V]) -> tuple[V, ...]:
    if old is new:
        return ()
    found = []
    for key, value in new.items():
        before = old.get(key)
        if before is not value and before != value:
            found.append(value)
    return tuple(found)


def _removed_keys[K, V](old: Mapping[K, V], new: Mapping[K, V]) -> tuple[K, ...]:
    return () if old is new else tuple([key for key in old if key not in new])


MESSAGE_BYTES = 8 << 20


def split_difference(change: Difference, limit: int = MESSAGE_BYTES) -> list[Difference]:
    """Split a difference into messages of limited size; secrets and configs may come later.

    The agent holds a task until its secrets and configs have arrived.
    """
    found = [msgspec.structs.replace(change, secrets=(), configs=())]
    room = limit
    for kind in ("secrets", "configs"):
        for payload in getattr(change, kind):
            if len(payload.data) > room:
                found.append(Difference())
                room = limit
            room -= len(payload.data)
            held = (*getattr(found[-1], kind), payload)
            found[-1] = msgspec.structs.replace(found[-1], **{kind: held})
    return found
