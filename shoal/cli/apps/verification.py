"""The last step of a deploy or rollback: whether the app that runs also answers."""

import asyncio
from collections.abc import Collection

from msgspec.structs import replace

from shoal.cli.apps.answers import DEFAULT_SECONDS, await_answer
from shoal.cli.apps.display import Display
from shoal.cli.apps.https import await_certificates, ensure_ingress
from shoal.cli.apps.targets import app_status, service_spec
from shoal.cli.client.api import Client
from shoal.model.app_api import APPS_PATH, ServiceFailure, Verdict

_ADVICE = "Does it listen on 0.0.0.0, at the port that the project or the image names?"


async def verify(
    client: Client,
    verdict: Verdict,
    display: Display,
    timeout: int,
    names: Collection[str],
    email: str,
) -> Verdict:
    """Return the verdict after asking the services `names`, or all if there are none."""
    app, version = verdict.status.name, verdict.status.version
    wanted = {name.replace(".", "-") for name in names}
    services = [each for each in verdict.status.services if not wanted or each.name in wanted]
    specs = {each.name: await service_spec(client, each) for each in services}
    problems = {}
    if ingress := await ensure_ingress(client, specs.values(), email, display):
        for name, spec in specs.items():
            if found := [
                each.message for each in ingress.problems if each.service == spec.name
            ]:
                problems[name] = "; ".join(found)
                display.note(f"{name}: {problems[name]}")
        await await_certificates(client, specs.values(), display)
    async with asyncio.TaskGroup() as group:
        waits = {
            each.name: group.create_task(
                await_answer(client, each, timeout or DEFAULT_SECONDS, display), name=each.name
            )
            for each in services
            if each.running and each.state not in ("completed", "scheduled")
        }
    verdict = replace(verdict, status=await app_status(client, app))
    failures = tuple(
        ServiceFailure(service=name, message=wait.result(), outcome=problems.get(name, _ADVICE))
        for name, wait in waits.items()
        if wait.result()
    )
    if not failures:
        return verdict
    if verdict.changed:  # so that no later rollback lands on it
        await client.send("POST", f"{APPS_PATH}/{app}/versions/{version}/fail")
    summary = f"{app} does not answer, and was not rolled back"
    if version > 1:
        summary += f"; `shoal rollback {app}` does that"
    return replace(verdict, succeeded=False, summary=summary, failures=failures)
