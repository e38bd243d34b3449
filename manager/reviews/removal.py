"""The leader's controller that removes review apps with all that they have left.

It goes by labels and records, never by a Compose file. Each step can be repeated, and the
`ReviewApp` goes last, so a new leader finishes the work.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import TypeVar

import msgspec

from manager.access.deployer_images import record_key
from manager.access.ownership import has_traces, is_named_for, kept_specs, known_apps
from manager.apps.commands.removal import AppRemover
from manager.control.operations import Operations
from manager.control.wait_until import wait_until
from manager.controller_runner import Context
from manager.keyed_kinds import Lifetime, Owner, kinds_of, records_of
from manager.pauses import REVIEW_EXPIRY
from manager.replication.requests import pending_request, plan_removal
from manager.reviews.claims import ending
from manager.view import View
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import Clock
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request, build_target
from shoal.common.engine_http.error_statuses import error_from_status
from shoal.common.engine_http.response_parser import parse_error
from shoal.model.access.records import AppImages, AppUser, DeployerImages
from shoal.model.api.git_routes import REVIEW_FILES_REMOVE
from shoal.model.api.review_apps import ReviewFiles
from shoal.model.api.shoal_routes import VOLUME_REMOVE
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import ClusterError, NotFound, Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.git.reviews import ReviewApp, is_own_domain
from shoal.model.git.sources import GitBranch, GitLog
from shoal.model.ids import NodeID
from shoal.model.ingress.certificates import Certificate, CertificateOrder, Source
from shoal.model.objects import KeyedObject, Node
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.service_images import image_names
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState
from shoal.model.volumes.locations import OutdatedCopy, VolumeClaim

_LONGEST_SLEEP = 600.0
"""The wall clock may change meanwhile."""
_AGAIN_SECONDS, _NODE_DOWN_SECONDS, _REPORT_SECONDS, _REQUEST_SECONDS = 1.0, 10.0, 30.0, 300.0
_BATCH, _ANSWER_BYTES = 100, 1 << 20
_Record = TypeVar("_Record", OutdatedCopy, VolumeClaim)


class _Volume(msgspec.Struct, frozen=True, rename="pascal"):
    name: str


class _Volumes(msgspec.Struct, frozen=True, rename="pascal"):
    volumes: tuple[_Volume, ...] | None = None


class ReviewRemoval:
    """Ends the review apps that have expired, and removes each that is ending in a job."""

    def __init__(
        self,
        operations: Operations,
        context: Context,
        clock: Clock,
        agent: Callable[[NodeID], Client],
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._context = context
        self._clock = clock
        self._agent = agent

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
        with suppress(NotFound):  # an earlier pass has removed it
            await AppRemover(self._operations, self._clock, app).remove()
        if await self._remove_replicated(app):
            return _NODE_DOWN_SECONDS
        nodes = [node for node in view.nodes() if node.description is not None]
        ready, failures = [node for node in nodes if node.state is NodeState.READY], []
        for node in ready:
            try:
                await self._clean(node, app)
            except ClusterError as error:  # it must not keep the other nodes waiting
                failures.append(error)
        if failures:
            raise failures[0]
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
        listed = await self._ask(
            node, "GET", build_target("/volumes", query={"filters": filters})
        )
        names = {one.name for one in msgspec.json.decode(listed, type=_Volumes).volumes or ()}
        # Anonymous volumes have no label, so `AppRemover` has recorded them.
        copies = _of_services(self._view, OutdatedCopy, app)
        names |= {copy.volume for copy in copies if copy.node_id == node.id}
        for name in sorted(names):
            with suppress(NotFound):
                target = build_target(VOLUME_REMOVE.path(), query={"name": name})
                await self._ask(node, "DELETE", target)
        with suppress(NotFound):  # a node before 0.4 deletes unused copies of images by itself
            digests = msgspec.json.encode(
                ReviewFiles(digests=tuple(_own_digests(self._view, app)))
            )
            await self._ask(node, "POST", REVIEW_FILES_REMOVE.path(app=app), digests)

    async def _ask(self, node: Node, method: str, target: str, content: bytes = b"") -> bytes:
        request = Request(method, target, [JSON_CONTENT] if content else [], content)
        try:
            async with awake_timeout(_REQUEST_SECONDS):
                status, body = await self._agent(node.id).fetch(request, _ANSWER_BYTES)
        except TimeoutError as error:
            raise Unavailable(f"node {node.name} did not respond") from error
        if status >= HTTPStatus.BAD_REQUEST:
            raise error_from_status(status, f"{node.name}: {parse_error(status, body).message}")
        return body

    async def _commit(self, changes: list[Change], reason: str) -> None:
        await self._context.commit.write([Group(tuple(changes), reason)])


def _of_services(view: View, kind: type[_Record], app: str) -> list[_Record]:
    """Return the records of the app's removed services, which are known only by name."""
    apps = known_apps(view)
    return [one for one in view.all_keyed(kind) if is_named_for(one.service, app, apps)]


def _made_images(view: View, app: str) -> tuple[str, ...]:
    record = view.keyed(AppImages, app)
    return record.made if record is not None else ()


def _own_digests(view: View, app: str) -> list[str]:
    """Return the images that the app has built or uploaded, and that no service can need."""
    used = {
        name.partition("@")[2]
        for spec in kept_specs(view)
        for name in image_names(spec)
        if app_of(spec.labels) != app
    }
    return sorted({name.partition("@")[2] for name in _made_images(view, app)} - used)


def _records(view: View, review: ReviewApp) -> Iterator[KeyedObject]:
    """Yield what the store still has of a review app; `AppImages` after what it names."""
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
    kept = (ReviewApp, GitBranch, GitLog)
    kinds = (kind for kind in kinds_of(Owner.APP, *Lifetime) if kind.record not in kept)
    yield from records_of(view, kinds, app)
