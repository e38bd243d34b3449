"""Prints an app's service status and a deploy's planned changes."""

from collections.abc import Callable, Iterable, Sequence

from shoal.cli.apps.canaries import state_text
from shoal.cli.apps.review_listing import lifetime
from shoal.cli.tables import print_table
from shoal.model.api.apps.deploys import Plan, PlannedChange
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.formats.port_ranges import with_ranges
from shoal.model.formats.wording import counted


def addresses(services: Iterable[ServiceStatus]) -> str:
    return ", ".join(
        address
        for service in services
        for address in (*service.urls, *with_ranges(service.ports))
    )


def print_apps(apps: Sequence[AppStatus], state_of: Callable[[AppStatus], str]) -> None:
    """Print a row for each app, and a column for review apps if there are any."""
    has_reviews = any(app.review for app in apps)

    def row(app: AppStatus) -> tuple[str, ...]:
        lasting = [service for service in app.services if service.is_lasting]
        running = sum(service.running for service in lasting)
        desired = sum(service.desired for service in lasting)
        version = app.version or app.newest_version
        cells = app.name, str(version), f"{running}/{desired}", state_of(app)
        review = app.review and f"{app.review.name} of {app.review.of}, {lifetime(app.review)}"
        return (*cells, addresses(app.services), *[review or ""] * has_reviews)

    headings = (
        "APP",
        "VERSION",
        "REPLICAS",
        "STATE",
        "ADDRESSES",
        *["REVIEW APP"] * has_reviews,
    )
    print_table(headings, map(row, apps))


def print_services(services: Iterable[ServiceStatus]) -> None:
    """Print a row for each service. A cron job lacks no replica while it waits for its run."""
    print_table(
        ("SERVICE", "REPLICAS", "STATE", "IMAGE", "ADDRESSES"),
        (
            (
                service.name,
                "-" if service.next_run else f"{service.running}/{service.desired}",
                state_text(service),
                service.image.partition("@")[0],
                addresses([service]),
            )
            for service in services
        ),
    )


def print_plan(plan: Plan) -> None:
    rows = [
        (change.kind, change.name, change.action, _effects(change)) for change in plan.changes
    ]
    rows += [("volume", volume.name, volume.action, volume.details) for volume in plan.volumes]
    rows.sort(key=lambda row: row[0] == "service")
    print_table(("KIND", "NAME", "ACTION", "DETAILS"), rows)


def _effects(change: PlannedChange) -> str:
    effects = [", ".join(change.fields)] if change.fields else []
    if change.restarts:
        effects.append(f"restarts {counted(change.restarts, 'task')}")
    if change.unplaced:
        effects.append(f"no room for {counted(change.unplaced, 'task')}: {change.reason}")
    effects += (f"would not start: {obstacle}" for obstacle in change.obstacles)
    return "; ".join(effects)


def with_lag(state: str, app: AppStatus) -> str:
    """Add to an app's state that it is partly updated, if it is."""
    return f"{state}; partly updated (behind: {', '.join(app.behind)})" if app.behind else state


def print_lag(app: str, behind: Sequence[str]) -> None:
    if behind:
        print(
            f"\n{app} is partly updated (behind: {', '.join(behind)}). Deploy again, roll back,"
            f" or correct a failed value: `shoal status {app}` says which."
        )
