"""The last step of a deploy or rollback: checks that the running app responds."""

import asyncio
from collections.abc import Collection, Container

from msgspec.structs import replace

from shoal.common.deploy_checks.answers import DEFAULT_SECONDS, await_answer
from shoal.common.deploy_checks.https import await_certificates, ensure_ingress
from shoal.common.deploy_checks.interfaces import Cluster, Display
from shoal.model.api.apps import ServiceFailure, ServiceStatus, Verdict
from shoal.model.ingress.routes import certificate_names

_ADVICE = "Check that it listens on 0.0.0.0, on the port set in the project or the image."


async def verify(
    cluster: Cluster,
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
    verdict = replace(verdict, status=await cluster.app_status(app))
    if not failures:
        return verdict
    if verdict.changed:  # so that later rollbacks skip it
        await cluster.mark_failed(app, version)
    summary = f"{app} does not respond, and was not rolled back"
    if version > 1:
        summary += f"; run `shoal rollback {app}` to roll back"
    return replace(verdict, succeeded=False, summary=summary, failures=failures)


async def unanswered_services(
    cluster: Cluster,
    services: Collection[ServiceStatus],
    display: Display,
    timeout: int,
    email: str = "",
    *,
    known: Container[str] = (),
    is_ingress_new: bool = False,
) -> tuple[ServiceFailure, ...]:
    """Prepare the ingress, and return failures of services that do not respond."""
    specs = {service.name: await cluster.service_spec(service) for service in services}
    problems = {}
    if ingress := await ensure_ingress(
        cluster, specs.values(), email, display, is_new=is_ingress_new
    ):
        for name, spec in specs.items():
            if found := [
                problem.message for problem in ingress.problems if problem.service == spec.name
            ]:
                problems[name] = "; ".join(found)
                display.note(f"{name}: {problems[name]}")
        domains = {name for spec in specs.values() for name in certificate_names(spec)}
        await await_certificates(cluster, domains, display, known)
    async with asyncio.TaskGroup() as group:
        waits = {
            service.name: group.create_task(
                await_answer(cluster, service, timeout or DEFAULT_SECONDS, display),
                name=service.name,
            )
            for service in services
            if service.running and service.state not in ("completed", "scheduled")
        }
    return tuple(
        ServiceFailure(service=name, message=wait.result(), outcome=problems.get(name, _ADVICE))
        for name, wait in waits.items()
        if wait.result()
    )
