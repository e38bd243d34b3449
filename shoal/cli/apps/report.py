"""Reports the result of a deploy or rollback: URLs, or failures and the current state."""

import asyncio
import sys
from collections.abc import Awaitable, Iterable

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.apps.canaries import print_hold, print_results
from shoal.cli.apps.json_outcome import note_error
from shoal.cli.apps.json_result import current_result
from shoal.cli.apps.listings import print_services
from shoal.cli.apps.progress.display import open_display, say, say_lines
from shoal.cli.apps.registry_logins import with_login_advice
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.apps.targets import app_status
from shoal.cli.build.events import BuildFailed
from shoal.cli.client.api import Client
from shoal.cli.client.near_names import suggest_app
from shoal.common.aio.concurrent import first_error
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import ServiceFailure, Verdict
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.routes.history_routes import SERVICE_OUTPUT
from shoal.model.api.routes.route import Route
from shoal.model.apps.warnings import ChangeWarning
from shoal.model.canary.records import FAILED_PHASES
from shoal.model.errors import ClusterError, NotFound
from shoal.model.formats.port_ranges import with_ranges

_QUERY_SECONDS = 30


async def roll_out(
    rollout: RolloutClient, route: Route, request: Struct, title: str, progress: str
) -> int:
    """Send the request, show its progress under the title, and `report` its result."""

    async def work() -> Verdict:
        with open_display(title, progress) as display:
            return await rollout.follow(route, request, display)

    return await report(rollout, work())


async def report(rollout: RolloutClient, work: Awaitable[Verdict]) -> int:
    """Await the rollout, report its result (even if cancelled), return the status."""
    output = current_result()
    output.app = rollout.app
    try:
        return await _report_result(rollout, work)
    finally:
        if rollout.has_begun and not isinstance(rollout.outcome, Verdict):
            output.result, output.changed = "unknown", True
        for warning in dict.fromkeys(rollout.warnings):
            warn(warning)


def warn(warning: ChangeWarning) -> None:
    """Print a warning, and add it to the result."""
    current_result().warnings.append(warning.message)
    say(str(warning))


async def _report_result(rollout: RolloutClient, work: Awaitable[Verdict]) -> int:
    try:
        with first_error():
            verdict = rollout.outcome = await work
    except asyncio.CancelledError:
        say("\nInterrupted.")
        if rollout.is_stored:
            say(f"The rollout continues in the cluster: see `shoal ps {rollout.app}`.")
        elif rollout.has_begun:
            say("Updates in progress continue; run the command again to finish.")
        await _print_current_state(rollout)
        raise
    except ClusterError as error:
        rollout.outcome = error
        if not rollout.creates_app:
            await suggest_app(rollout.client, error, rollout.app)
        note_error(current_result(), error)
        say_lines(f"shoal: {with_login_advice(str(error), rollout.login_advice)}")
        if isinstance(error, BuildFailed):
            current_result().code = "BuildFailed"
            _note_failure(ServiceFailure(service=error.service, message=str(error)))
            _quote(error.last_lines)
        await _print_current_state(rollout)
        return 1
    current_result().note_verdict(verdict)
    if verdict.succeeded:
        print_results(verdict.canaries)
        print(printable(verdict.summary))
        _print_addresses(verdict.status)
        print_hold(verdict.status.name, verdict.canaries)
        sys.stdout.flush()
        return 0
    for failure in verdict.failures:
        await print_failure(rollout.client, failure, verdict)
    say_lines(f"\n{verdict.summary}")
    _print_status(verdict.status)
    return 1


def _print_addresses(status: AppStatus) -> None:
    rows = [
        (service.name, at)
        for service in status.services
        for at in (*service.urls, *with_ranges(service.ports))
        if service.state != "stopped"
    ]
    width = max((len(name) for name, _ in rows), default=0)
    for name, address in rows:
        print(f"  {name:{width}}  {printable(address)}")
    sys.stdout.flush()


def _print_status(status: AppStatus) -> None:
    current_result().status = status
    if status.services:
        print_services(status.services)
        if any(service.canary for service in status.services):
            print(f"`shoal abort {status.name}` removes the canary.")
        sys.stdout.flush()


async def _print_current_state(rollout: RolloutClient) -> None:
    if not rollout.has_begun:
        say(f"No changes were made to {rollout.app}.")
        return
    try:
        async with asyncio.timeout(_QUERY_SECONDS):
            _print_status(await app_status(rollout.client, rollout.app))
    except NotFound:
        say(f"{rollout.app} has no services.")
    except ClusterError, TimeoutError:
        say(f"The current state is unknown: see shoal ps {rollout.app}")


async def print_failure(client: Client, failure: ServiceFailure, verdict: Verdict) -> None:
    """Print a failure with its log. The service's own log is not that of a failed canary."""
    status = verdict.status
    is_canary = any(
        canary.service == failure.service and canary.phase in FAILED_PHASES
        for canary in verdict.canaries
    )
    _note_failure(failure)
    place = f" on {failure.node}" if failure.node else ""
    say(f"\n{failure.service}{place}: {failure.message}")
    service = next(
        (candidate for candidate in status.services if candidate.name == failure.service), None
    )
    if failure.log_lines or is_canary:
        _quote(failure.log_lines)
    elif service is not None:
        path, query = SERVICE_OUTPUT.path(id=service.id), {"task": failure.task_id}
        try:
            async with asyncio.timeout(_QUERY_SECONDS):
                _quote(await client.get(path, list[str], query=query))
        except (ClusterError, TimeoutError) as error:
            say(f"  (cannot read its log: {str(error) or 'no answer'}; try `shoal logs`)")
    if failure.outcome:
        say_lines(failure.outcome)


def _note_failure(failure: ServiceFailure) -> None:
    current_result().failures.append(replace(failure, log_lines=()))


def _quote(lines: Iterable[str]) -> None:
    """Print output that explains the last failure, and add it to that failure."""
    failures = current_result().failures
    for line in lines:
        if failures:
            failures[-1] = replace(failures[-1], log_lines=(*failures[-1].log_lines, line))
        say(f"  | {line}")
