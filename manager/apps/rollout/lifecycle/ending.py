"""How a start, restart, scale or restore ends: with the probes that end a deploy."""

import asyncio
from collections.abc import Callable, Collection
from typing import NamedTuple

from manager.apps.rollout.lifecycle.owed_urls import forgetting_urls, is_alone, owed_by
from manager.apps.rollout.reporting.progress import POLL_SECONDS, ProgressLines
from manager.apps.rollout.response_check import silent_services
from manager.apps.verdict.waits import QUIET
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.running_commands import record_of
from manager.state.view import View
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import monotonic
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.warnings import Note
from shoal.model.changes import Group
from shoal.model.ingress.routes import urls_of
from shoal.model.rollouts import OwedUrls

LEFT_TO_ANOTHER = "another command has begun, so the URLs were not checked"
_LEFT_TO_EARLIER = (
    "another command is still changing the app, and its URLs may not work until that ends"
)


class Ending(NamedTuple):
    """What a command checks last.

    Attributes:
        uid: the command's, as in `activities`.
        started: the full names of the services whose ports and URLs must respond.
        own: URLs that must work as before, also while a part of the app is stopped.
        timeout: in seconds; 0 for the defaults.
    """

    app: str
    uid: str
    started: Collection[str]
    own: OwedUrls = OwedUrls()
    timeout: int = 0


def left_to_other_change(view: View, app: str, uid: str) -> list[str]:
    """Return the notice of a command that does not answer for the app's URLs, or none."""
    has_urls = any(urls_of(service.spec) for service in view.services_of_app(app))
    return [_LEFT_TO_EARLIER] if has_urls and not is_alone(view, app, uid) else []


async def check_responses(
    operations: ClusterOperations, ending: Ending
) -> tuple[list[ServiceFailure], list[Note]]:
    """Return the failures and warnings. Once the app is whole, its URLs must work again."""
    view, app = operations.memory, ending.app
    owed = owed_by(view, app, ending.uid, ending.own)
    probed = [
        service
        for service in view.services_of_app(app)
        if service.spec.name in ending.started or {*owed.working} & {*urls_of(service.spec)}
        if readiness_of(view, service).running
    ]
    failures, warnings = await silent_services(
        operations, probed, owed.working, owed.served, ending.timeout
    )

    def forget() -> tuple[Group, None]:
        return Group(forgetting_urls(view, app, ending.uid, owed), "URLs checked"), None

    if owed.working and not failures:
        await uninterrupted(operations.writer.write(forget))
    return failures, warnings


async def unanswered(
    operations: ClusterOperations,
    ending: Ending,
    lines: ProgressLines,
    check_current: Callable[[], object] = bool,
) -> list[ServiceFailure]:
    """Check the responses for a request. A later command may break a URL, and ends that."""
    view, app = operations.memory, ending.app
    number = record_of(view, app).number
    notices = left_to_other_change(view, app, ending.uid)
    began, is_named = monotonic(), False
    with first_error():
        async with asyncio.TaskGroup() as tasks:
            probes = check_responses(operations, ending)
            check = tasks.create_task(probes, name="response check")
            while not (await asyncio.wait([check], timeout=POLL_SECONDS))[0]:
                await operations.barrier.wait()  # a partition fails probes too
                check_current()
                if record_of(view, app).number != number:
                    check.cancel()
                    break
                is_due = not is_named and monotonic() > began + QUIET.total_seconds() / 2
                is_named |= is_due
                await lines.show((), [f"Waiting for the URLs and ports of {app}"] * is_due)
    if check.cancelled():
        check_current()
        await lines.show((), [LEFT_TO_ANOTHER])
        return []
    failures, warnings = check.result()
    await lines.show((), [*warnings, *notices])
    return failures
