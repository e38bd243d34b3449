"""Answers the request with which `shoal deploy --review` begins."""

from datetime import datetime

from msgspec.structs import asdict

from manager.apps.api_views.app import review_status
from manager.automation.review_apps.claims import claim, settings_of
from manager.automation.review_apps.rights import check_claim
from manager.automation.review_apps.values import ReviewValues
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View, is_review_app
from shoal.common.engine_http.callers import acting_as, caller_apps, current_caller
from shoal.model.api.apps.review_apps import ReviewClaim, ReviewRequest
from shoal.model.apps.versions import short_name
from shoal.model.changes import Group
from shoal.model.git.reviews import ReviewApp, parse_review_domain
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.shoal_labels import ADDED_DOMAINS, flag_domains


async def claim_review(
    operations: ClusterOperations, app: str, request: ReviewRequest, now: datetime
) -> ReviewClaim:
    """Create or extend a review app as the current caller, and give it the shared values."""
    view, given = operations.memory, request.domain and parse_review_domain(request.domain)

    def decide() -> tuple[Group, tuple[ReviewApp, bool]]:
        domain = "" if given == settings_of(view, app).domain else given
        check_claim(view, caller_apps(), app, request.name, domain)
        changes = claim(view, app, request.name, now, by_source=False, domain=domain)
        review = next(c.object for c in changes if isinstance(c.object, ReviewApp))
        group = Group(() if request.dry_run else changes, f"review app of {app}")
        return group, (review, not is_review_app(view, review.own_name))

    review, is_new = await operations.writer.write(decide)
    values = ReviewValues(operations, review, now)
    settings = values.listed() if request.dry_run else None
    if settings is None:
        with acting_as(current_caller().limited_to(review.own_name)):  # it may be new
            await values.store()
    elif settings.variables:
        await operations.writer.record("variable", "reveal", review.own_name, "all")
    return ReviewClaim(
        **asdict(review_status(view, review)),
        is_new=is_new,
        settings=settings,
        domains=_domains_of_commands(view, app),
    )


def _domains_of_commands(view: View, app: str) -> dict[str, str]:
    """Return the domains of the services whose Compose file does not have them all."""
    specs = (service.spec for service in view.services_of_app(app))
    return {
        short_name(spec): spec.labels[DOMAIN_LABEL]
        for spec in specs
        if DOMAIN_LABEL in spec.labels
        and (flag_domains(spec.labels) or ADDED_DOMAINS in spec.labels)
    }
