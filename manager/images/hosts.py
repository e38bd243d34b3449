"""Finds which nodes have an image, and which services need it.

Nodes are queried on every lookup. Responses are remembered only to report which node had a lost
image.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import cast
from urllib.parse import urlencode
from zlib import crc32

import msgspec
import structlog

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.dispatcher.assignments.seeded_volumes import is_done_with, volumes_to_ask
from manager.orchestration.replication.groups import all_groups
from manager.orchestration.replication.nodes import why_excluded
from manager.orchestration.tasks.global_nodes import constraints_of, excluded_by_platform
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.serving import is_deployed_app
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.pacing import paced
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import monotonic
from shoal.common.pki.image_tickets import Instant
from shoal.model.api.routes.shoal_routes import (
    BUILD_STEP_LIST,
    IMAGE_ALLOW,
    IMAGE_ALLOW_RELAY,
    IMAGE_LAYERS,
    VOLUME_SEED_STATE,
)
from shoal.model.apps.files.project_binds import SeedState, is_data_image
from shoal.model.apps.service_images import image_names
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.built_steps import BuiltStep
from shoal.model.defaults import image_content, image_of, is_periodic
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.addresses import host_and_port
from shoal.model.formats.image_reference import Reference, digest_in, parse_reference
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.services.constraints import first_unmet
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeRole, TaskState

_log = structlog.get_logger(__name__)

_LAYERS, _LAYER_HOSTS = 100, 32
"""Limits per lookup: the layers in one request URL, and the nodes to query."""
COPIES = 2
_WORKERS = 8
"""The maximum number of workers queried for an image."""

_REMEMBERED_IMAGES = 1000
_ANSWER_SECONDS = 3.0
_OK = 200
_IMAGE_ID = re.compile(r"(?:sha256:)?([0-9a-f]{4,64})")
NOBODY = NodeID("")


class Copy(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A node's copy of an image.

    Attributes:
        digest: the digest to request from the node, see `agent.api.images.sharing`.
        made_here: the image was built or loaded in the cluster, and is in no known registry.
        now: the node's clock.
        node: the node's ID, filled in by the manager.
        address: the agent API's address and port, filled in by the manager.
    """

    digest: str
    tagged_at: str = ""
    made_here: bool = False
    now: Instant
    node: NodeID = NOBODY
    address: str = ""


class _Layers(msgspec.Struct, frozen=True, rename="pascal"):
    """When a node started pulling each layer, by digest; 0 if it has the layer."""

    since: dict[str, float]
    now: Instant


class ImageHosts:
    """Queries nodes for images. Their agents listen on `port`."""

    def __init__(self, view: View, agents: AgentConnector, port: int) -> None:
        self._view = view
        self._agents = agents
        self._port = port
        self._had: defaultdict[str, set[NodeID]] = defaultdict(set)
        self._failed_at: dict[NodeID, float] = {}

    def managers(self) -> list[Node]:
        return [n for n in self._view.manager_nodes() if n.spec.role == NodeRole.MANAGER.value]

    def keepers(self) -> list[Node]:
        """Return nodes that can store image copies: managers, then workers if needed."""
        able = [n for n in self._view.nodes() if counts_as_ready(self._view, n)]
        managers = [node for node in able if not _is_worker(node)]
        if len(managers) >= COPIES:
            return managers
        return [
            *managers,
            *sorted(filter(_is_worker, able), key=lambda n: (n.created_at, n.id)),
        ]

    def workers_with(self, digest: str) -> list[Node]:
        """Return a few workers that are likely to have an image."""
        running = self._nodes_of(
            task for task in self._tasks_with(digest) if task.status.state is TaskState.RUNNING
        )
        jobs = (job for job in cron_jobs(self._view) if image_content(job.spec) == digest)
        pullers = (node for job in jobs for node in cron_image_nodes(self._view, job.spec))
        standbys = (n for s, n in standby_services(self._view) if digest in _digests([s.spec]))
        first = self.keepers()[:COPIES]
        found = {
            node.id: node
            for node in (*first, *pullers, *running, *standbys, *self._nodes_that_had(digest))
            if _is_worker(node) and counts_as_ready(self._view, node)
        }
        return list(found.values())[:_WORKERS]

    async def find_relay(self, reader: NodeID, holders: Sequence[Copy]) -> str:
        """Return the address of a manager that can relay a pull from `holders`, or ""."""
        useless = {reader, *(holder.node for holder in holders)}
        hosts = [node for node in self.managers() if node.id not in useless]
        # Each reader gets a different order, to spread the traffic across managers.
        for host in sorted(hosts, key=lambda each: crc32(f"{each.id}{reader}".encode())):
            if await self._get(host, IMAGE_ALLOW_RELAY.path(), dict[str, object]) is not None:
                return self._address_of(host)
        return ""

    def waiting_for(self, digest: str) -> list[NodeID]:
        """Return the nodes whose tasks wait for an image, in a stable order.

        Later nodes queue behind earlier ones, so that two nodes never wait for each other.
        """
        since: dict[NodeID, datetime] = {}
        for task in self._tasks_with(digest):
            node = self._view.node(task.node_id) if task.node_id is not None else None
            is_ready = (
                node is not None and counts_as_ready(self._view, node) and bool(node.addr)
            )
            if is_ready and task.wanted and task.status.state < TaskState.RUNNING:
                found = cast("NodeID", task.node_id)
                since[found] = min(task.created_at, since.get(found, task.created_at))
        return sorted(since, key=lambda node: (since[node], node))

    async def ask_waiting(self, host: NodeID, reference: Reference) -> Copy | None:
        """Query a node that is pulling an image, or is about to, as a pull source."""
        node = self._view.node(host)
        return await self._ask(node, reference, soon=True) if node is not None else None

    def services_with(self, digest: str) -> list[str]:
        """Return the names of the services that need an image, now or after a rollback.

        The history of an app without services does not block removing its images.
        """
        names = [
            service.spec.name
            for service in self._view.services()
            if digest in self.digests_of(service)
        ]
        names += [
            spec.name
            for spec in self._specs_of_apps()
            if digest in _digests([spec]) and self._view.services_of_app(app_of(spec.labels))
        ]
        return list(dict.fromkeys(names))

    async def needed(self, digests: Iterable[str]) -> list[str]:
        """Return the digests and full tags that a service, app version or backup needs."""
        specs = await self._all_specs()
        journals = self._view.all_keyed(SpecJournal)
        entries = (entry for journal in journals for entry in journal.entries)
        specs += [entry.spec for entry in entries if entry.spec]
        names = {name for spec in specs for name in image_names(spec)}
        named = {digest_in(name) or _full_tag(name) for name in names}
        named.update(*(backup.unsaved for backup in self._view.all_keyed(ImageBackup)))
        id_prefixes = tuple(
            f"sha256:{found[1]}" for name in names if (found := _IMAGE_ID.fullmatch(name))
        )
        return [
            digest for digest in digests if digest in named or digest.startswith(id_prefixes)
        ]

    def kept_ready(self, digests: Iterable[str], node: NodeID) -> list[str]:
        """Return the digests that a node keeps for a cron job's next run, or for a failover."""
        named = {image_content(job.spec) for job in cron_jobs(self._view)}
        standbys = (s.spec for s, holder in standby_services(self._view) if holder.id == node)
        named.update(_digests(standbys))
        return [digest for digest in digests if digest in named]

    async def seeded(self, digests: Collection[str]) -> list[str]:
        """Return the digests of seed images that no volume needs any more."""
        specs = await self._all_specs() if digests else []
        images = {
            digest: name
            for digest, name in _digests(specs).items()
            if digest in digests and is_data_image(name)
        }
        async with asyncio.TaskGroup() as group:
            asked = {
                digest: [
                    group.create_task(self._seed_state(node, volume))
                    for node, volume in volumes_to_ask(self._view, specs, name)
                ]
                for digest, name in images.items()
            }
        return [
            digest
            for digest, tasks in asked.items()
            if tasks and all(is_done_with(task.result(), images[digest]) for task in tasks)
        ]

    async def _seed_state(self, node: Node, volume: str) -> SeedState | None:
        query = urlencode({"name": volume, "recorded": 1})  # a scan may take minutes
        return await self._get(node, f"{VOLUME_SEED_STATE.path()}?{query}", SeedState)

    async def _all_specs(self) -> list[ServiceSpec]:
        specs = self._specs_of_apps()
        async for service in paced(self._view.services()):
            specs += self._specs_of(service)
        return specs

    def digests_of_apps(self) -> dict[str, str]:
        """Return the images of all stored app versions: digest to name."""
        return _digests(self._specs_of_apps())

    def is_for_app(self, name: str) -> bool:
        """Whether a service of an app names the image, or did in a stored version."""
        specs = (*self._specs_of_apps(), *(service.spec for service in self._view.services()))
        return any(app_of(spec.labels) and name in image_names(spec) for spec in specs)

    def _specs_of_apps(self) -> list[ServiceSpec]:
        versions = self._view.all_keyed(AppVersion)
        return [spec for version in versions for spec in version.services.values()]

    def digests_of(self, service: Service) -> dict[str, str]:
        """Return the images that a service names by digest: digest to name."""
        return _digests(self._specs_of(service))

    def _specs_of(self, service: Service) -> list[ServiceSpec]:
        """Return the service's spec, its previous spec, and older ones that have tasks."""
        versions = self._view.versions_of_service(service.id)
        tasks = self._view.tasks_of_service(service.id) if len(versions) > 1 else ()
        used = {task.spec_version for task in tasks}
        older = [version.spec for version in versions if version.number in used]
        specs = (service.spec, service.previous_spec, *older)
        return [spec for spec in specs if spec is not None]

    async def ask(
        self, hosts: Iterable[Node], reference: Reference, reader: NodeID = NOBODY
    ) -> list[Copy]:
        """Query nodes for their copies of an image, skipping the requesting node."""
        asked = await run_all(self._ask(host, reference) for host in hosts if host.id != reader)
        found = [copy for copy in asked if copy is not None]
        for copy in found:
            self._remember(copy)
        return found

    async def with_layers(
        self, digests: Sequence[str], reader: NodeID, since: float
    ) -> list[Copy]:
        """Return up to two nodes per layer that have it or began pulling it earlier."""
        ready = [
            n for n in self._view.nodes() if counts_as_ready(self._view, n) and n.id != reader
        ]
        digests = digests[:_LAYERS]
        target = f"{IMAGE_LAYERS.path()}?{urlencode({'digests': ','.join(digests)}, safe=':,')}"
        hosts = sorted(ready, key=_is_worker)[:_LAYER_HOSTS]
        asked = await run_all(self._get(host, target, _Layers) for host in hosts)
        answers = [(host, told) for host, told in zip(hosts, asked, strict=True) if told]
        found = []
        for digest in digests:
            earlier = sorted(
                (told.since[digest], host.id, self._address_of(host), told.now)
                for host, told in answers
                if told.since.get(digest, since) < since
            )
            found += [
                Copy(digest=digest, now=now, node=node, address=address)
                for _, node, address, now in earlier[:COPIES]
            ]
        return found

    async def built_steps(self, reader: NodeID) -> list[BuiltStep]:
        """Return the build caches of the other manager nodes.

        Workers are excluded: a compromised one could inject files into every image.
        """
        path = BUILD_STEP_LIST.path()
        hosts = [host for host in self.managers() if host.id != reader]
        asked = await run_all(self._get(host, path, list[BuiltStep]) for host in hosts)
        return [
            msgspec.structs.replace(step, address=self._address_of(host))
            for host, steps in zip(hosts, asked, strict=True)
            for step in steps or ()
        ]

    def silent_since(self, since: float) -> list[str]:
        """Return the names of the ready nodes whose query has failed since a monotonic time."""
        nodes = (self._view.node(node) for node, at in self._failed_at.items() if at >= since)
        return sorted(n.name for n in nodes if n and counts_as_ready(self._view, n))

    def has_slow_node(self, since: float) -> bool:
        """Whether a query of a node that has a session has failed since a monotonic time."""
        nodes = (self._view.node(node) for node, at in self._failed_at.items() if at >= since)
        return any(node is not None and node.is_connected for node in nodes)

    def why_missing(self, reference: Reference) -> str:
        """Explain a missing image, naming unreachable nodes that may have it."""
        text = "no host of the cluster has the image"
        if lost := self._unreachable(self._nodes_that_had(reference.digest or "")):
            return f"{text}: {lost} had it and cannot be reached"
        if unasked := self._unreachable(self.managers()):
            return f"{text}: {unasked} may have it and cannot be reached"
        return text

    def _nodes_that_had(self, digest: str) -> list[Node]:
        """Return the nodes that once reported the image or created a container from it."""
        said = (self._view.node(node_id) for node_id in self._had.get(digest, ()))
        with_container = (
            task for task in self._tasks_with(digest) if task.status.container is not None
        )
        return [*(node for node in said if node), *self._nodes_of(with_container)]

    def _unreachable(self, nodes: Iterable[Node]) -> str:
        names = {n.name for n in nodes if not counts_as_ready(self._view, n)}
        return " and ".join(sorted(names))

    def _remember(self, copy: Copy) -> None:
        if len(self._had) >= _REMEMBERED_IMAGES and copy.digest not in self._had:
            self._had.pop(next(iter(self._had)))
        self._had[copy.digest].add(copy.node)

    def _tasks_with(self, digest: str) -> list[Task]:
        return [
            task
            for service in self._view.services()
            if digest in self.digests_of(service)
            for task in self._view.tasks_of_service(service.id)
            if digest in _digests([task.service_spec])
        ]

    def _nodes_of(self, tasks: Iterable[Task]) -> Sequence[Node]:
        ids = dict.fromkeys(task.node_id for task in tasks if task.node_id is not None)
        return [node for node_id in ids if (node := self._view.node(node_id)) is not None]

    async def _ask(
        self, host: Node, reference: Reference, *, soon: bool = False
    ) -> Copy | None:
        """Query one node; None if it does not have the image."""
        query = urlencode({"image": reference.full, "soon": int(soon)})
        copy = await self._get(host, f"{IMAGE_ALLOW.path()}?{query}", Copy)
        if copy is None:
            return None
        return msgspec.structs.replace(copy, node=host.id, address=self._address_of(host))

    async def _get[T](self, host: Node, target: str, model: type[T]) -> T | None:
        """Return a node's response; None if it refuses or is unreachable."""
        if not counts_as_ready(self._view, host) or not host.addr:
            return None
        try:
            async with awake_timeout(_ANSWER_SECONDS):
                status, body = await agent_http.get(self._agents, host.id, target)
            if status != _OK:
                _log.debug("image not found on node", node=host.id, reason=body.decode())
                return None
            return msgspec.json.decode(body, type=model)
        except (ClusterError, TimeoutError, msgspec.MsgspecError) as error:
            _log.info("cannot query a node's images", node=host.id, reason=str(error))
            self._failed_at[host.id] = monotonic()
            return None

    def _address_of(self, host: Node) -> str:
        return host_and_port(host.addr, self._port)


def cron_jobs(view: View) -> list[Service]:
    """Return the apps' cron jobs that name their image by a digest."""
    return [
        service
        for service in view.services()
        if is_periodic(service.spec) and "@" in image_of(service.spec)
        if is_deployed_app(view, app_of(service.spec.labels))
    ]


def cron_image_nodes(view: View, spec: ServiceSpec) -> list[Node]:
    """Return the nodes that may keep a cron job's image. The first one pulls it.

    Any manager finds that node again: the second is the one that it would be without a drain.
    """
    constraints, excluded = constraints_of(spec) or (), excluded_by_platform(view, spec)
    fitting = sorted(
        (
            node
            for node in view.nodes()
            if counts_as_ready(view, node) and node.id not in excluded
            if first_unmet(constraints, node) is None
        ),
        key=lambda node: (_is_worker(node), node.created_at, node.id),
    )
    active = [node for node in fitting if node.spec.availability == Availability.ACTIVE]
    return [*active[:1], *fitting[:COPIES]]


def standby_services(view: View) -> list[tuple[Service, Node]]:
    """Return each service on a replicated volume, with the node that would take it over.

    A node that may not run the service gets neither its image nor its registry login.
    """
    return [
        (service, node)
        for group in (all_groups(view) if view.all_keyed(ReplicatedVolume) else ())
        if (secondary := group.volumes[0].record.secondary) is not None
        if (node := view.node(secondary)) is not None and counts_as_ready(view, node)
        for spec in group.specs
        if (service := view.service_named(spec.name)) and not why_excluded(view, node, [spec])
    ]


def _is_worker(node: Node) -> bool:
    return node.spec.role != NodeRole.MANAGER.value


def _full_tag(name: str) -> str:
    try:
        return parse_reference(name).tagged().full
    except InvalidArgument:  # such as an image ID
        return name


def _digests(specs: Iterable[ServiceSpec]) -> dict[str, str]:
    names = (name for spec in specs for name in image_names(spec))
    return {digest_in(name): name for name in names if "@" in name}
