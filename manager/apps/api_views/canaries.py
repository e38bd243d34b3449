"""Builds the API's view of canaries. Pure."""

from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from msgspec.structs import replace

from manager.orchestration.canary_analysis.failure_metrics import (
    first_slow_bucket,
    slow_requests,
)
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.view import View
from shoal.model.access.audit import Caller
from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.routes.route import VIEWER
from shoal.model.apps.versions import short_name
from shoal.model.canary.records import PREVIEW_PARAMETER, Canary, CanaryMode, CanaryPhase
from shoal.model.canary.request_counts import RequestCounts
from shoal.model.defaults import image_of
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.traffic import Traffic, Watched


def canaries_of(view: View, app: str, rollout: str = "") -> list[tuple[Canary, Service]]:
    """Return an app's canaries with their services, by name; with `rollout`, only its own."""
    services = sorted(view.services_of_app(app), key=lambda service: service.spec.name)
    return [
        (canary, service)
        for service in services
        if (canary := view.keyed(Canary, service.id)) and rollout in ("", canary.rollout)
    ]


def was_aborted(view: View, rollout: AppRollout) -> bool:
    """Whether a rollout has failed only because its canaries were aborted, and are gone."""
    canaries = canaries_of(view, rollout.app, rollout.uid)
    aborted = {one.spec.name for canary, one in canaries if canary.phase is CanaryPhase.ABORTED}
    failures = {n: step.now.failure for n, step in rollout.services.items() if step.now.failure}
    return bool(failures) and all(
        name in aborted and failure.rolled_back for name, failure in failures.items()
    )


def ended_hold_notices(view: View, services: Iterable[Service]) -> Iterator[str]:
    """Yield a notice if a change of these services of an app ends a held canary."""
    canaries = (view.keyed(Canary, service.id) for service in services)
    if held := next((canary for canary in canaries if canary and canary.is_held), None):
        kind = "preview" if held.mode is CanaryMode.PREVIEW else "canary"
        yield f"this ends the {kind} of version {held.app_version}, which was not promoted"


def running_canary(view: View, service: Service) -> CanaryStatus | None:
    """Return the status of the service's canary, unless it has ended."""
    canary = view.keyed(Canary, service.id)
    return None if canary is None or canary.has_ended else canary_status(view, canary, service)


def canary_status(
    view: View, canary: Canary, service: Service, *, with_key: bool = False
) -> CanaryStatus:
    """Return what the store knows of a canary. Only `with_key` does it have preview URLs."""
    status = CanaryStatus(
        service=short_name(service.spec),
        service_id=service.id,
        version=canary.app_version,
        mode=canary.mode.value,
        phase=canary.phase.value,
        is_held=canary.is_held,
        is_counted=canary.mode is not CanaryMode.PREVIEW,
        share=canary.share,
        started_at=canary.started_at,
    )
    if (result := canary.result) is not None:
        status = replace(status, message=result.message, is_judged=result.is_judged)
        status = replace(status, old=result.old, new=result.new)
    if canary.has_ended or (candidate := view.service(canary.candidate)) is None:
        return status
    tasks = readiness_of(view, candidate)
    query = f"?{PREVIEW_PARAMETER}={canary.preview_key}"
    urls = urls_of(service.spec) if with_key and canary.preview_key else ()
    return replace(
        status,
        candidate=candidate.spec.name,
        candidate_id=candidate.id,
        image=image_of(candidate.spec),
        running=len(tasks.running),
        desired=tasks.desired,
        preview_urls=tuple(url + ("" if urlsplit(url).path else "/") + query for url in urls),
    )


def may_preview(caller: Caller) -> bool:
    """Whether the caller may have preview keys: all but viewers, of all apps or of some."""
    return not caller.role.startswith(VIEWER)


def watched_of(canary: Canary, service_name: str) -> Watched:
    """Return what to measure for the canary of the service with this full name."""
    return Watched(service=service_name, canary=canary.candidate)


def request_counts(traffic: Traffic) -> tuple[RequestCounts, RequestCounts]:
    """Return the counts of the old and of the new version."""
    old, new = traffic.sides.old.total, traffic.sides.new.total
    bucket = first_slow_bucket(old)
    of_old, of_new = (
        RequestCounts(requests=t.requests, failed=t.failed, slow=slow_requests(t, bucket))
        for t in (old, new)
    )
    return of_old, of_new


def uncounted_nodes(view: View, traffic: Traffic) -> tuple[str, ...]:
    """Return the names of the ingress nodes whose requests are missing from the counts."""
    nodes = map(view.node, {*traffic.silent, *traffic.without_sides})
    return tuple(sorted(node.name for node in nodes if node is not None))


def with_traffic(view: View, status: CanaryStatus, traffic: Traffic) -> CanaryStatus:
    """Return the status of a serving canary with the current counts."""
    old, new = request_counts(traffic)
    missing = uncounted_nodes(view, traffic)
    message = f"no counters from {', '.join(missing)}" if missing else ""
    return replace(status, old=old, new=new, message=message)


def progress_detail(canary: Canary, traffic: Traffic | None = None) -> str:
    """Describe a running canary for a deploy's progress line."""
    if canary.phase is CanaryPhase.STARTING:
        return "starting the new version"
    if canary.mode is CanaryMode.PREVIEW:
        return "no visitors"
    share = f"{canary.share}%" if canary.share else "paused to compare"
    if traffic is None:
        return share
    old, new = request_counts(traffic)
    return (
        f"{share}, new: {new.failed} of {new.requests} failed,"
        f" old: {old.failed} of {old.requests}"
    )
