"""The controller of the daily check. It stores a summary, which `LeaderAlerts` sends.

The summary is no problem or alert: it must not fail `shoal status`, be repeated or be resolved.
A new leader sends it with the same ID to the channels that lack it, so it can arrive twice.
"""

import hashlib
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.automation.outdated_images.check import check_apps, saving
from manager.automation.outdated_images.report import image_statuses, main_apps
from manager.cluster_objects.operations import ClusterOperations
from manager.store.commit import Commit
from shoal.common.clock import Clock
from shoal.model.api.apps.outdated import ImageStatus, counts_text
from shoal.model.apps.image_checks import DAILY, DailyImageCheck
from shoal.model.changes import Change, Update

INTERVAL = timedelta(days=1)
_LONGEST_SLEEP = 3600.0  # the clock may be set meanwhile
_MAX_LINES, _LINE_LENGTH, _ID_LENGTH = 200, 300, 12


class DailyCheck:
    """Checks all apps when it is turned on, and then a day after each check."""

    def __init__(
        self, operations: ClusterOperations, commit: Commit, ask: AskAgent, clock: Clock
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._commit = commit
        self._ask = ask
        self._clock = clock

    async def reconcile(self) -> float | None:
        view, now = self._view, self._clock.now()
        if (daily := view.keyed(DailyImageCheck, DAILY)) is None:
            return None
        if daily.checked_at and abs(age := now - daily.checked_at) < INTERVAL:
            return min((INTERVAL - age).total_seconds(), _LONGEST_SLEEP)
        checks = await check_apps(self._operations, self._ask, main_apps(view), fresh=True)
        await self._commit.write_each("image check", saving(view, checks, now))
        images = [image for image in image_statuses(view, checks) if image.checked_at]
        await self._commit.write_decided("image summary", lambda: self._summary(images, now))
        return _LONGEST_SLEEP

    def _summary(self, images: Sequence[ImageStatus], now: datetime) -> Iterator[Change]:
        if (daily := self._view.keyed(DailyImageCheck, DAILY)) is None:
            return
        known = set(daily.findings)
        found = {finding for image in images for finding in _findings(image)}
        if not found or found - known:
            identity = self._operations.ids.new()[:_ID_LENGTH] if found else ""
            daily = replace(daily, summary_id=identity, sent_to=())
        # Chat services show only the first lines, so those have the new findings.
        listed = sorted(filter(_findings, images), key=lambda image: _findings(image) <= known)
        yield Update(
            replace(
                daily,
                checked_at=now,
                findings=tuple(sorted(found)),
                title=f"Images: {counts_text(images)}",
                lines=tuple(map(_line, listed[:_MAX_LINES])),
            )
        )


def _findings(image: ImageStatus) -> set[str]:
    moved_to = image.registry_digest if image.tag_moved else ""
    facts = moved_to, *image.newer_tags, "unknown" if image.error else ""
    texts = (f"{image.app}/{image.service} {fact}" for fact in facts if fact)
    return {hashlib.sha256(text.encode()).hexdigest()[:_ID_LENGTH] for text in texts}


def _line(image: ImageStatus) -> str:
    facts = filter(
        None,
        (image.updates, image.note * image.rejected, image.error and f"unknown: {image.error}"),
    )
    return f"{image.app}/{image.service} ({image.image}): {'; '.join(facts)}"[:_LINE_LENGTH]
