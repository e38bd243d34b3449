"""What `shoal promote` and `shoal abort` share: their arguments and their request."""

import argparse
from functools import partial

from msgspec.structs import replace

from shoal.cli.apps.app_selection import add_app_argument, add_optional_app
from shoal.cli.apps.history import version_number
from shoal.cli.apps.progress.display import open_display
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient, add_progress_mode_argument
from shoal.cli.apps.targets import app_status, named_app
from shoal.cli.client.api import Client
from shoal.cli.consent import add_consent_arguments, consent_of
from shoal.cli.subcommands import set_action
from shoal.model.api.apps.canaries import CanaryDecision
from shoal.model.api.apps.deploys import Verdict
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import CANARY_PROMOTE
from shoal.model.canary.records import FAILED_PHASES
from shoal.model.stored_causes import Why, parse_cause


def add_decision_arguments(parser: argparse.ArgumentParser, route: Route) -> None:
    add_optional_app(parser)
    parser.add_argument(
        "--version",
        type=version_number,
        default=0,
        help="fail if the canary runs another version, as after someone else's deploy",
    )
    add_progress_mode_argument(parser)
    add_consent_arguments(parser)
    add_app_argument(parser)
    set_action(parser, partial(decide, route))


async def decide(route: Route, client: Client, arguments: argparse.Namespace) -> int:
    """Promote or abort the app's canaries, show the rollout, and return the exit status."""
    app = await named_app(client, arguments, arguments.app)
    promotes = route is CANARY_PROMOTE
    # With the version, a request that is repeated after a reconnect cannot decide a newer one.
    running = (service.canary for service in (await app_status(client, app)).services)
    latest = max((canary.version for canary in running if canary), default=0)
    decision = CanaryDecision(version=arguments.version or latest)
    rollout = RolloutClient(client, app, consent_of(arguments))

    async def work() -> Verdict:
        title = f"Promoting {app}" if promotes else f"Aborting the canary of {app}"
        with open_display(title, arguments.progress) as display:
            verdict = await rollout.follow(route, decision, display)
            return verdict if promotes else aborted(verdict)

    return await report(rollout, work())


def aborted(verdict: Verdict) -> Verdict:
    """Turn the deploy's failure into the abort's success, unless a service was not restored."""
    canaries = [c for c in verdict.canaries if c.phase in FAILED_PHASES]
    failures = {failure.service: failure for failure in verdict.failures}
    own = [failures[canary.service] for canary in canaries if canary.service in failures]
    if not own or not all(failure.rolled_back for failure in own):
        return verdict
    if any(
        parse_cause(failure.message).kind is Why.NOT_PROMOTED for failure in verdict.failures
    ):
        return verdict
    app, current = verdict.status.name, verdict.status.version
    rest = f"{app} is at version {current}"
    if not current:  # no version matches the services
        rest = f"its other changes stay, and `shoal history {app}` lists versions to return to"
    summary = f"Aborted version {canaries[0].version}; {rest}"
    return replace(verdict, succeeded=True, summary=summary)
