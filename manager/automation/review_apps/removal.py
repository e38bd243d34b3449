"""The leader's controller that removes review apps with all that they have left.

It goes by labels and records, never by a Compose file. Each step can be repeated, and the
`ReviewApp` goes last, so a new leader finishes the work.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import msgspec

from manager.access.deployer_images import record_key
from manager.access.ownership import has_traces, kept_specs, services_of
from manager.agents.connector import AgentConnector
from manager.agents.node_queries import VolumeList
from manager.agents.node_requests import call_node, remove_volume
from manager.apps.commands.removal import AppRemover
from manager.automation.review_apps.claims import ending
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.controller_runner import Context
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.keyed_changes import edit
from manager.state.keyed_kinds import Lifetime, Owner, kinds_of, records_of
from manager.state.pauses import REVIEW_EXPIRY
from manager.state.view import View
from manager.volumes.replication.requests import pending_request, plan_removal
from shoal.common.clock import Clock
from shoal.common.engine_http.client_request import build_target
from shoal.model.access.records import AppImages, AppUser, DeployerImages
from shoal.model.api.apps.review_apps import ReviewFiles
from shoal.model.api.routes.git_routes import REVIEW_FILES_REMOVE
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import ClusterError, NotFound, Unavailable
from shoal.model.formats.image_reference import digest_in, parse_reference
from shoal.model.git.reviews import ReviewApp, ReviewServices, is_own_domain
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs
from shoal.model.ingress.certificates import Certificate, CertificateOrder, Source
from shoal.model.objects import KeyedObject, Node
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.locations import OutdatedCopy, VolumeClaim

_LONGEST_SLEEP = 600.0
"""The wall clock may change meanwhile."""
_AGAIN_SECONDS, _NODE_DOWN_SECONDS, _REPORT_SECONDS = 1.0, 10.0, 30.0
_BATCH = 100


class ReviewRemoval:
    """Ends the review apps that have expired, and removes each that is ending in a job."""

    def __init__(
        self,
        operations: ClusterOperations,
        context: Context,
        clock: Clock,
        agents: AgentConnector,
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._context = context
        self._clock = clock
        self._agents = agents

    async def reconcile(self) -> float | None:
        now, waits = self._clock.now(), []
        for review in list(self._view.all_keyed(ReviewApp)):
            if review.is_ending:
                self._context.jobs.start(review.id, partial(self._remove, review.own_name))
            elif review.expires is None or REVIEW_EXPIRY.holds(self._view):
                continue
            elif review.expires <= now:
                await self._commit([ending(review, now)], "review app expired")
            else:
                waits.append(min((review.expires - now).total_seconds(), _LONGEST_SLEEP))
        return min(waits, default=None)

    async def _remove(self, app: str) -> float | None:
        view = self._view
        if (review := view.keyed(ReviewApp, app)) is None or not review.is_ending:
            return None
        if noting := _noting_services(view, app):
            await self._commit(list(noting), "review app removed")
            return 0.0  # the next pass sees whether it was written
        with suppress(NotFound):  # an earlier pass has removed it
            await AppRemover(self._operations, self._clock, app).remove()
        if await self._remove_replicated(app):
            return _NODE_DOWN_SECONDS
        nodes = [node for node in view.nodes() if node.description is not None]
        ready, failures = [node for node in nodes if counts_as_ready(view, node)], []
        for node in ready:
            try:
                await self._clean(node, app)
            except ClusterError as error:  # it must not keep the other nodes waiting
                failures.append(f"{node.name}: {error}")
        if failures:
            raise Unavailable(failures[0])
        if len(ready) < len(nodes):
            return _NODE_DOWN_SECONDS
        # A claim of the same name would take a volume in a node's last report for an app's.
        await wait_until(view, lambda: not has_traces(view, app), _REPORT_SECONDS)
        left = [*_records(view, review), review]
        await self._commit([Delete(record) for record in left[:_BATCH]], "review app removed")
        return _AGAIN_SECONDS if view.keyed(ReviewApp, app) else None

    async def _remove_replicated(self, app: str) -> bool:
        """Request the removal of volumes that a user has replicated; return if any are left."""
        view, volumes = self._view, self._view.all_keyed(ReplicatedVolume)
        names = [volume.name for volume in volumes if app_of(volume.record.labels) == app]
        for name in names:
            if not pending_request(view, name):
                group = plan_removal(view, name).group(view, self._clock.now())
                await self._commit(list(group.changes), "review app removed")
        return bool(names)

    async def _clean(self, node: Node, app: str) -> None:
        """Delete the app's volumes, images and build caches on a node."""
        filters = msgspec.json.encode({"label": [f"{APP_LABEL}={app}"]}).decode()
        target = build_target("/volumes", query={"filters": filters})
        listed = await call_node(self._agents, node, "GET", target)
        names = {one.name for one in msgspec.json.decode(listed, type=VolumeList).volumes or ()}
        # Anonymous volumes have no label, so `AppRemover` has recorded them.
        copies = _of_services(self._view, OutdatedCopy, app)
        names |= {copy.volume for copy in copies if copy.node_id == node.id}
        for name in sorted(names):
            with suppress(NotFound):
                await remove_volume(self._agents, node, name)
        files = ReviewFiles(digests=tuple(_own_digests(self._view, app)))
        target = REVIEW_FILES_REMOVE.path(app=app)
        await call_node(self._agents, node, "POST", target, msgspec.json.encode(files))

    async def _commit(self, changes: list[Change], reason: str) -> None:
        await self._context.commit.write([Group(tuple(changes), reason)])


def _noting_services(view: View, app: str) -> tuple[Change, ...]:
    """Return the change that records the app's services before they are removed."""
    versions = view.all_keyed(AppVersion, app)
    names = {service.spec.name for service in services_of(view, {app})}
    names.update(name for version in versions for name in version.services)
    if names <= (known := _service_names(view, app)):
        return ()
    return edit(view, ReviewServices, app, None, names=tuple(sorted(names | known)))


def _service_names(view: View, app: str) -> set[str]:
    record = view.keyed(ReviewServices, app)
    return set(record.names if record is not None else ())


def _of_services[Record: (OutdatedCopy, VolumeClaim)](
    view: View, kind: type[Record], app: str
) -> list[Record]:
    """Return the records of the app's removed services, unless another has taken the name."""
    names = {name for name in _service_names(view, app) if not view.service_named(name)}
    return [one for one in view.all_keyed(kind) if one.service in names]


def _made_images(view: View, app: str) -> tuple[str, ...]:
    record = view.keyed(AppImages, app)
    return record.made if record is not None else ()


def _own_digests(view: View, app: str) -> list[str]:
    """Return the images that the app has built or uploaded, and that no service can need."""
    used = {
        digest_in(name)
        for spec in kept_specs(view)
        for name in image_names(spec)
        if app_of(spec.labels) != app
    }
    return sorted({digest_in(name) for name in _made_images(view, app)} - used)


def _records(view: View, review: ReviewApp) -> Iterator[KeyedObject]:
    """Yield what the store still has of a review app; a record after those that it names."""
    app = review.own_name

    def is_own(host: str) -> bool:
        return is_own_domain(host, app, host.partition(".")[2])

    yield from (
        user for user in view.all_keyed(AppUser) if user.is_token and user.apps == (app,)
    )
    yield from (order for order in view.all_keyed(CertificateOrder) if is_own(order.name))
    for certificate in view.all_keyed(Certificate):
        if certificate.source is Source.ACME and all(map(is_own, certificate.names)):
            yield certificate
    yield from _of_services(view, OutdatedCopy, app)  # those of a removed node would stay
    yield from _of_services(view, VolumeClaim, app)
    built = (parse_reference(name) for name in _made_images(view, app))
    keys = {record_key(image) for image in built if image.familiar_name.startswith(f"{app}-")}
    yield from filter(None, (view.keyed(DeployerImages, key) for key in sorted(keys)))
    # A source deletes its own records. Without them, it would deploy the branch again.
    kept = (ReviewApp, GitBranch, GitLog, GitRiskIDs)
    kinds = (kind for kind in kinds_of(Owner.APP, *Lifetime) if kind.record not in kept)
    yield from records_of(view, kinds, app)
