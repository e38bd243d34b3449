"""The response check of a start or restart: the same probes that end a deploy."""

import asyncio
from collections.abc import Collection

from manager.apps.rollout.lifecycle.ownership import Ownership
from manager.apps.rollout.reporting.progress import POLL_SECONDS, ProgressLines
from manager.apps.rollout.response_check import silent_services
from manager.apps.verdict.waits import QUIET
from manager.operations.operations import Operations
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.app_operations import activities, record_of
from manager.state.view import View, is_stopped
from shoal.common.aio.concurrent import first_error
from shoal.common.clock import monotonic
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, OwedUrls


async def unanswered(
    operations: Operations,
    app: str,
    started: Collection[str],
    ownership: Ownership,
    lines: ProgressLines,
    timeout: int,
) -> list[ServiceFailure]:
    """Probe the `started` services. Once the app is whole, its URLs must work as they did.

    A later command that takes a service over, or that may break a URL, ends the check.
    """
    view = operations.memory
    services, record = view.services_of_app(app), record_of(view, app)
    is_alone = len(list(activities(view, app))) == 1
    is_whole = is_alone and not any(_is_turned_off(view, service) for service in services)
    rollout = view.keyed(AppRollout, app)
    owed = rollout.owed_urls if rollout is not None else OwedUrls()
    urls = {*record.working_urls, *owed.working} if is_whole else set()
    served = urls.intersection((*record.served_urls, *owed.served))
    probed = [
        service
        for service in services
        if service.spec.name in started or urls.intersection(urls_of(service.spec))
        if readiness_of(view, service).running
    ]
    began, is_named = monotonic(), False
    with first_error():
        async with asyncio.TaskGroup() as tasks:
            probes = silent_services(operations, probed, urls, served, timeout)
            check = tasks.create_task(probes, name="response check")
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


def _is_turned_off(view: View, service: Service) -> bool:
    """Whether the owner has stopped it or scaled it to 0, which may break any URL."""
    is_at_zero = mode_of(service.spec) is Mode.REPLICATED and not replicas_of(service.spec)
    return is_at_zero or is_stopped(view, service)
