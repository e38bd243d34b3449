"""Repairs images in the background, one at a time. It does nothing without damage.

It verifies the images whose tasks keep failing or that are pulled again, and fetches lost blobs
from other nodes or the registry.
"""

import asyncio
from pathlib import Path

import structlog

from agent.images.image import Image
from agent.images.on_disk.damage_reports import listed
from agent.images.on_disk.suspects import Suspect
from agent.images.store import ImageStore
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import parse_reference, without_digest

_log = structlog.get_logger(__name__)

NOTICE_SECONDS = 600.0
"""How long status names a repair: about as long as it shows the failures that led to it."""
_NOTICE = "image-repaired/"
_RETRIES = Backoff(first=5.0, cap=3600.0)
_UNNAMED = f"shoal.invalid/files:{'0' * 64}"
"""An image without a name is fetched like uploaded files: by digest, and only from nodes."""


class ImageRepair:
    """Keeps the images of one store whole."""

    def __init__(self, store: ImageStore, problems: HostProblems) -> None:
        self._store = store
        self._problems = problems
        self._unrepaired: dict[str, tuple[Suspect, list[Path]]] = {}
        self._notices: dict[str, tuple[float, HostProblem]] = {}

    async def run(self) -> None:
        """Repair until cancelled."""
        loop, wake = asyncio.get_running_loop(), self._store.suspects.wake
        delays = _RETRIES.without_jitter()

        def on_lost() -> None:
            loop.call_soon_threadsafe(wake.set)

        self._store.reports.on_lost = on_lost
        try:
            while True:
                wake.clear()
                waits = [] if await self.repair() else [next(delays)]
                if not waits:
                    delays = _RETRIES.without_jitter()
                waits += [until - monotonic() for until, _ in self._notices.values()]
                await wait_for_event(wake, min(waits, default=None))
        finally:
            self._store.reports.on_lost = lambda: None

    async def repair(self) -> bool:
        """Do what is due, and return whether no image lacks a blob."""
        while (suspect := self._store.suspects.take()) is not None:
            try:
                await self._verify(suspect)
            except (ClusterError, OSError) as error:
                _log.warning("image not verified", image=suspect.name, reason=str(error))
        is_whole = True
        for image in await asyncio.to_thread(self._store.incomplete):
            is_whole &= await self._restore(image)
        for image_id, (suspect, files) in tuple(self._unrepaired.items()):
            if not self._store.lost_blobs(image_id):
                del self._unrepaired[image_id]
                self._add_notice(suspect, files)
        self._notices = {key: n for key, n in self._notices.items() if n[0] > monotonic()}
        self._problems.report_all(_NOTICE, [notice for _, notice in self._notices.values()])
        return is_whole

    async def _verify(self, suspect: Suspect) -> None:
        repaired = await self._store.verify(suspect.image_id)
        files = [Path(f"{layer}{name}") for layer, names in repaired.items() for name in names]
        if lost := self._store.lost_blobs(suspect.image_id):
            self._unrepaired[suspect.image_id] = suspect, [*lost, *files]
        elif files:
            self._add_notice(suspect, files)
        else:
            _log.info("verified image is not damaged", image=suspect.name)

    async def _restore(self, image: Image) -> bool:
        """Fetch an image's lost blobs, and return whether it has all of them now."""
        suspect, _ = self._unrepaired.get(image.id, (None, ()))
        for name in (*image.repo_digests, _name_among_nodes(image)):
            if not self._store.lost_blobs(image.id):  # another image has brought them
                break
            auth = suspect.auth if suspect and _is_same_registry(suspect.name, name) else None
            is_published = name in image.repo_digests
            try:
                if (cluster := self._store.other_hosts.find_cluster()) is not None:
                    await cluster.restore(name, auth, is_published=is_published)
                elif is_published:
                    await self._store.pull(name, auth, verify=False, owner=None)
            except (ClusterError, OSError) as error:
                _log.info("damaged image not fetched", image=name, reason=str(error))
        return not self._store.lost_blobs(image.id)

    def _add_notice(self, suspect: Suspect, files: list[Path]) -> None:
        if not self._store.can_acquire(suspect.image_id):  # users have removed it instead
            return
        self._store.suspects.was_repaired(suspect.image_id)
        name = without_digest(suspect.name)
        self._notices[suspect.image_id] = (
            monotonic() + NOTICE_SECONDS,
            HostProblem(
                id=_NOTICE + suspect.image_id[7:19],
                kind=ProblemKind.CANNOT_START,
                severity=Severity.WARNING,
                title=f"The image {name} was damaged, and is repaired",
                reason=(
                    "These files differed from the image:"
                    f" {listed([ascii(str(file))[1:-1] for file in files])}. New tasks get the"
                    " repaired files. The disk may be failing."
                ),
                remedies=(Remedy(label="Look for disk errors", command="sudo dmesg -l err"),),
            ),
        )


def _name_among_nodes(image: Image) -> str:
    return f"{(*image.repo_tags, _UNNAMED)[0]}@{image.manifest_digest}"


def _is_same_registry(first: str, second: str) -> bool:
    """Whether credentials for one name may be sent for the other. An id has no registry."""
    if first.startswith("sha256:"):
        return False
    return parse_reference(first).domain == parse_reference(second).domain
