"""Asks a manager for an app's canaries, and prints them."""

from collections.abc import Iterable, Sequence

from shoal.cli.client.api import Client
from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.api.routes.shoal_routes import CANARY_LIST
from shoal.model.canary.records import CanaryMode, CanaryPhase
from shoal.model.canary.request_counts import RequestCounts


async def print_running_canaries(
    client: Client, app: str, services: Iterable[ServiceStatus]
) -> None:
    """Print the old and the new version of each service that has a canary."""
    by_id = {service.id: service for service in services if service.canary}
    if not by_id:
        return
    listed = await client.get(CANARY_LIST.path(app=app), list[CanaryStatus])
    canaries = [canary for canary in listed if canary.service_id in by_id]
    if not canaries:
        return
    print()
    print_table(
        ("CANARY", "SIDE", "SHARE", "REPLICAS", "REQUESTS", "FAILED", "SLOW", "IMAGE"),
        (row for canary in canaries for row in _rows(canary, by_id[canary.service_id])),
    )
    for canary in canaries:
        if canary.message:
            print(printable(f"{canary.service}: {canary.message}"))
    print_hold(app, canaries)


def _rows(canary: CanaryStatus, service: ServiceStatus) -> Iterable[tuple[str, ...]]:
    def row(
        side: str, share: int, tasks: CanaryStatus | ServiceStatus, counts: RequestCounts
    ) -> tuple[str, ...]:
        # COMPAT(peer 0.8): Its managers do not send `is_counted`.
        is_counted = canary.is_counted and canary.mode != CanaryMode.PREVIEW
        numbers = (
            str(n) if is_counted else "-" for n in (counts.requests, counts.failed, counts.slow)
        )
        replicas, image = f"{tasks.running}/{tasks.desired}", tasks.image.partition("@")[0]
        return canary.service, side, f"{share}%", replicas, *numbers, image

    yield row("old", 100 - canary.share, service, canary.old)
    yield row("new", canary.share, canary, canary.new)


def print_results(canaries: Iterable[CanaryStatus]) -> None:
    """Print what the judge has found of the automatic canaries that were promoted."""
    for canary in canaries:
        if canary.mode == CanaryMode.AUTOMATIC and canary.phase == CanaryPhase.PROMOTED:
            prefix = "" if canary.is_judged else "not judged: "
            print(printable(f"Canary of {canary.service}: {prefix}{canary.message}"))


def print_hold(app: str, canaries: Sequence[CanaryStatus]) -> None:
    """Print the preview URLs of held canaries, and the commands that end the hold."""
    held = [canary for canary in canaries if canary.is_held]
    for canary in held:
        for url in canary.preview_urls:
            print(printable(f"Preview of {canary.service}: {url}"))
    if held:
        print(
            f"Run `shoal promote {app}` to release version {held[0].version}, or"
            f" `shoal abort {app}` to remove it."
        )


def state_text(service: ServiceStatus) -> str:
    """Return a service's state, with its canary: `running (canary at 10%)`."""
    if (canary := service.canary) is None:
        return service.shown_state
    return f"{service.state} ({_canary_text(canary)})"


def short_state(service: ServiceStatus) -> str:
    """Return the state of a service's canary, or without one its own."""
    return _canary_text(service.canary) if service.canary else state_text(service)


def _canary_text(canary: CanaryStatus) -> str:
    if canary.phase != CanaryPhase.SERVING:
        return f"canary {canary.phase}"
    if canary.mode == CanaryMode.PREVIEW:
        return "preview held"
    if not canary.share:
        return "canary paused"
    return f"canary {'held ' if canary.is_held else ''}at {canary.share}%"
