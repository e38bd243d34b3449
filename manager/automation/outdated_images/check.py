"""Checks the images of apps at their registries."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.agents.tag_lookups import TagQueries
from manager.apps.desired_state.followed_tags import Fixed, followed_tags
from manager.automation.outdated_images.lookups import Lookup, look_up
from manager.cluster_objects.image_logins import login_of
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import edit
from manager.state.view import View
from manager.store.encryption import Sealer
from manager.store.tables import tables_of
from shoal.model.apps.image_checks import AppFurtherTags, AppImageChecks, CheckResult
from shoal.model.changes import Change
from shoal.model.defaults import image_of

Checks = Mapping[str, Mapping[str, CheckResult]]
"""By app, and then by service."""


async def check_apps(
    operations: ClusterOperations, ask: AskAgent, apps: Sequence[str], *, fresh: bool
) -> Checks:
    """Ask the registries through this manager's agent."""
    view = await asyncio.to_thread(tables_of, operations.memory.objects())
    images = await asyncio.to_thread(lambda: list(_images(view, operations.sealer, apps)))
    wanted = (lookup for *_, lookup in images if lookup)
    found = await look_up(TagQueries(ask, operations.me), wanted, fresh=fresh)
    checks: dict[str, dict[str, CheckResult]] = {app: {} for app in apps}
    for app, service, known, lookup in images:
        check = found[lookup] if lookup else replace(known, is_skipped=True)
        checks[app][service] = replace(check, note=check.note or known.note)
    return checks


def saving(view: View, checks: Checks, now: datetime) -> Iterator[Change]:
    """Yield the changes that store the checks of those apps that still exist."""
    for app, results in checks.items():
        if view.services_of_app(app):
            services = {name: result.check for name, result in results.items()}
            further = {name: result.further for name, result in results.items()}
            yield from edit(view, AppImageChecks, app, None, checked_at=now, services=services)
            yield from edit(view, AppFurtherTags, app, None, checked_at=now, services=further)


def _images(
    view: View, sealer: Sealer, apps: Sequence[str]
) -> Iterator[tuple[str, str, CheckResult, Lookup | None]]:
    """Yield app, service, what is known without a registry, and what to ask it."""
    for app in apps:
        tags = followed_tags(view, sealer, app)
        for name, followed in tags.items():
            if (service := view.service_named(name)) is None:
                continue
            image, lookup = image_of(service.spec), None
            if followed.tag and followed.fixed not in (Fixed.BUILT, Fixed.NEVER_PULLED):
                names = sorted(other for other in tags if tags[other].tag == followed.tag)
                sharing = list(filter(None, map(view.service_named, names)))
                lookup = Lookup(image, login_of(view, sealer, sharing))
            yield app, name, CheckResult(image=image, note=str(followed.fixed or "")), lookup
