"""The last step of a deploy or rollback: checks that the running app responds."""

from collections.abc import Collection, Container, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from shoal.common.aio.concurrent import run_by_key
from shoal.common.deploy_checks.answers import DEFAULT_SECONDS, Expected, await_answer
from shoal.common.deploy_checks.https import await_certificates, ensure_ingress
from shoal.common.deploy_checks.interfaces import AppCluster, Cluster, Display, ProbedCluster
from shoal.model.api.apps.deploys import HistoryEntry, ServiceFailure, Verdict
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.apps.versions import VersionState
from shoal.model.apps.warnings import ChangeWarning
from shoal.model.ingress.routes import certificate_names
from shoal.model.stored_causes import Why

_ADVICE = "Check that it listens on 0.0.0.0, on the port set in the project or the image."


class Routing(NamedTuple):
    """The domains that the ingress serves, and its problems with each service's routes."""

    domains: tuple[str, ...]
    problems: Mapping[str, str]


async def verify(
    cluster: AppCluster,
    verdict: Verdict,
    display: Display,
    timeout: int,
    names: Collection[str],
    email: str = "",
) -> Verdict:
    """Probe the services in `names` (default: all) and update the verdict."""
    app, version = verdict.status.name, verdict.status.version
    wanted = {name.replace(".", "-") for name in names}
    services = [
        service for service in verdict.status.services if not wanted or service.name in wanted
    ]
    failures = await unanswered_services(
        cluster,
        services,
        display,
        timeout,
        email,
        known=() if email else verdict.known_domains,
        is_ingress_new=verdict.enabled_ingress,
    )
    verdict = replace(verdict, status=await cluster.app_status(app), is_verified=True)
    if not failures:
        return verdict
    if verdict.changed:  # so that later rollbacks skip it
        await cluster.mark_failed(app, version)
    earlier = _last_working(await cluster.history(app), version) if version > 1 else 0
    advice = f"; run `shoal rollback {app} {earlier}` to roll back" if earlier else ""
    summary = Why.UNANSWERED(app, advice).text
    return replace(verdict, succeeded=False, summary=summary, failures=failures)


def _last_working(history: Sequence[HistoryEntry], version: int) -> int:
    """Return the newest version before this one that worked with another release, or 0."""
    release = next((entry.release for entry in history if entry.version == version), 0)
    working = (
        entry.version
        for entry in history
        if entry.version < version and not entry.failed
        if entry.state == VersionState.DEPLOYED and entry.release != release
    )
    return max(working, default=0)


def unchecked_summary(app: str, obstacle: str) -> str:
    return f"{app} was changed, but {obstacle}"


async def unanswered_services(
    cluster: ProbedCluster,
    services: Collection[ServiceStatus],
    display: Display,
    timeout: int,
    email: str = "",
    *,
    known: Container[str] = (),
    is_ingress_new: bool = False,
) -> tuple[ServiceFailure, ...]:
    """Prepare the ingress, and return failures of services that do not respond."""
    routing = await prepare_routing(cluster, services, display, email, is_new=is_ingress_new)
    if routing.domains:
        await await_certificates(cluster, routing.domains, display, known)
    return await await_answers(cluster, services, display, timeout, routing.problems)


async def prepare_routing(
    cluster: Cluster,
    services: Collection[ServiceStatus],
    display: Display,
    email: str,
    *,
    is_new: bool,
) -> Routing:
    """Run `ensure_ingress`, and show the problems of the services' routes."""
    specs = {service.name: await cluster.service_spec(service) for service in services}
    ingress = await ensure_ingress(cluster, specs.values(), email, display, is_new=is_new)
    if ingress is None:
        return Routing((), {})
    problems = {}
    for name, spec in specs.items():
        if found := [p.message for p in ingress.problems if p.service == spec.name]:
            problems[name] = "; ".join(found)
            display.note(ChangeWarning(f"{name}: {problems[name]}"))
    domains = {name for spec in specs.values() for name in certificate_names(spec)}
    return Routing(tuple(sorted(domains)), problems)


async def await_answers(
    cluster: ProbedCluster,
    services: Collection[ServiceStatus],
    display: Display,
    timeout: int,
    problems: Mapping[str, str],
    waited: float = 0,
    expected: Expected = Expected(),  # noqa: B008 - it is immutable
) -> tuple[ServiceFailure, ...]:
    """Probe the running services together; return failures of those that do not respond."""
    errors = await run_by_key(
        (
            service.name,
            await_answer(
                cluster, service, timeout or DEFAULT_SECONDS, display, waited, expected
            ),
        )
        for service in services
        if service.running and service.state not in ("completed", "scheduled")
    )
    return tuple(
        ServiceFailure(service=name, message=error, outcome=problems.get(name, _ADVICE))
        for name, error in errors.items()
        if error
    )
