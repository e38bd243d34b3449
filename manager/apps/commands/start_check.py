"""The response check of a start or restart: the same probes that end a deploy."""

import asyncio
from collections.abc import Collection

from manager.apps.commands.ownership import Ownership
from manager.apps.rollout.reporting.progress import POLL_SECONDS, ProgressLines
from manager.apps.rollout.response_check import silent_services
from manager.apps.verdict.waits import QUIET
from manager.operations.operations import Operations
from manager.state.app_operations import activities, record_of
from manager.state.replicas import is_asleep
from manager.state.view import View, is_stopped
from shoal.common.aio.concurrent import first_error
from shoal.common.clock import monotonic
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.ingress.routes import urls_of


async def unanswered(
    operations: Operations,
    app: str,
    started: Collection[str],
    ownership: Ownership,
    lines: ProgressLines,
) -> list[ServiceFailure]:
    """Probe the `started` services. Once the app is whole, its URLs must work as they did.

    A later command that takes a service over, or that may break a URL, ends the check.
    """
    view = operations.memory
    services = [s for s in view.services_of_app(app) if not is_stopped(view, s)]
    is_whole = len(services) == len(view.services_of_app(app)) and _is_alone(view, app)
    record = record_of(view, app)
    urls = set(record.working_urls if is_whole else ())
    probed = [
        service
        for service in services
        if service.spec.name in started or urls.intersection(urls_of(service.spec))
        if not is_asleep(view, service)
    ]
    began, is_named = monotonic(), False
    with first_error():
        async with asyncio.TaskGroup() as tasks:
            check = tasks.create_task(silent_services(operations, probed, urls), name="probes")
            while not (await asyncio.wait([check], timeout=POLL_SECONDS))[0]:
                await operations.barrier.wait()  # a partition fails probes too
                ownership.check_current()
                if record_of(view, app).number != record.number:
                    check.cancel()
                    break
                is_due = not is_named and monotonic() > began + QUIET.total_seconds() / 2
                is_named |= is_due
                await lines.show((), [f"Waiting for the URLs and ports of {app}"] * is_due)
    if check.cancelled():
        ownership.check_current()
        await lines.show((), ["another command has begun, so the URLs were not checked"])
        return []
    failures, warnings = check.result()
    await lines.show((), warnings)
    if urls and not failures:
        await ownership.forget_urls()
    return failures


def _is_alone(view: View, app: str) -> bool:
    return len(list(activities(view, app))) == 1
