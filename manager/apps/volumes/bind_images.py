"""Finds uploaded images that a deploy can reuse instead of uploading again."""

from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.history.versions import current_specs, stored_versions
from manager.apps.volumes.bind_volumes import admin_images
from manager.apps.volumes.seed_states import VolumeState
from manager.cluster_objects.operations import ClusterOperations
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.source_grants import held_grants, made_digests
from manager.state.view import managers_in
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.routes.shoal_routes import IMAGE_ALLOW
from shoal.model.apps.files.project_binds import (
    content_digest,
    is_data_image,
    is_uploaded,
    seed_images,
)
from shoal.model.defaults import mounts_in
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.image_reference import digest_in
from shoal.model.ids import NodeID
from shoal.model.spec.service import ServiceSpec

_SECONDS = 10.0
_OK = 200


class ReusableImages:
    """Finds reusable images among the app's services and last version, cached per request."""

    def __init__(self, operations: ClusterOperations, app: str, ask: AskAgent) -> None:
        self._operations = operations
        self._view = view = operations.memory
        self._queries = NodeQueries(ask, _SECONDS)
        self._trusted = admin_images(view, app)
        self._specs = list(current_specs(view, app).values())
        for version in stored_versions(view, app)[-1:]:  # it may have been rolled back
            self._specs += version.services.values()
        self._found: dict[str, bool] = {}
        self._silent: set[NodeID] = set()

    async def for_path(
        self,
        preferred: Iterable[str],
        volume: str,
        state: VolumeState,
        users: Sequence[ServiceSpec],
    ) -> dict[str, str]:
        """Return reusable images by content digest; `volume` is "" for read-only paths.

        `preferred` are the images that services use now; reusing them avoids a restart.
        """
        images = list(filter(is_uploaded, dict.fromkeys((*preferred, *self._in_specs(volume)))))
        held = held_grants(self._view, current_caller())
        own = made_digests(self._view, held)
        trusted = [i for i in images if i in self._trusted or digest_in(i) in own]
        may_be_privileged = held is not None or not caller_is_limited()
        if trusted != images and may_be_privileged and await self.is_privileged(users):
            images = trusted
        reusable: dict[str, str] = {}
        for image in images:
            digest = content_digest(image)
            is_applied = is_data_image(image) and state.has_applied(digest)
            if digest not in reusable and (is_applied or await self._exists(image)):
                reusable[digest] = image
        return reusable

    def _in_specs(self, volume: str) -> Iterator[str]:
        for mount in (mount for spec in self._specs for mount in mounts_in(spec)):
            if not volume and mount.type == "image":
                yield mount.source
            elif volume and mount.source == volume:
                yield from seed_images(mount)

    async def is_privileged(self, specs: Sequence[ServiceSpec]) -> bool:
        try:
            return any([await self._operations.checks.privileges(spec) for spec in specs])
        except Unavailable:
            return True  # a node did not report whether a volume is a host mount

    async def _exists(self, image: str) -> bool:
        """Whether any node has the image. Managers keep the copies, so query them first."""
        if image not in self._found:
            ready = {
                node.id for node in self._view.nodes() if counts_as_ready(self._view, node)
            }
            me, managers = {self._operations.me}, ready & managers_in(self._view).keys()
            self._found[image] = False
            for nodes in (me, managers - me, ready - managers - me):
                if any(await run_all(self._has(node, image) for node in nodes - self._silent)):
                    self._found[image] = True
                    break
        return self._found[image]

    async def _has(self, node: NodeID, image: str) -> bool:
        path = f"{IMAGE_ALLOW.path()}?{urlencode({'image': image})}"
        try:
            status, _ = await self._queries.get(node, path)
        except ClusterError:
            self._silent.add(node)
            return False
        return status == _OK
