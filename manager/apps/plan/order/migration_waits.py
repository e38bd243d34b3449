"""Keeps a release's new code from running in the background before its migration. Pure.

A cron job or a worker often shares the build of the web service, but not its `depends_on`.
After a failed migration, it would run the new code on the old schema.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.canary.live_changes import with_dependencies
from manager.apps.plan.order.change import AppChange
from manager.apps.plan.steps import Action, ServiceStep
from manager.state.app_policies.roles import is_reachable
from manager.state.sidecars import shares_namespaces
from shoal.model.defaults import image_content, is_job, job_schedule


def with_migration_waits(
    change: AppChange, planned: Mapping[str, ServiceStep]
) -> dict[str, ServiceStep]:
    """Return the steps, each waiting for the jobs that others with its image wait for."""
    steps, migrations = dict(planned), _migrations_by_image(planned)
    for name, step in planned.items():
        jobs = migrations.get(image_content(step.spec), ())
        if not jobs or not _gets_new_code_in_background(change, step):
            continue
        for job in jobs:
            is_ordered = job in with_dependencies(steps, [name])
            if not (is_ordered or name in with_dependencies(steps, [job])):
                wait = Dependency(service=job, condition=Condition.COMPLETED)
                steps[name] = replace(steps[name], depends_on=(*steps[name].depends_on, wait))
    return steps


def _migrations_by_image(steps: Mapping[str, ServiceStep]) -> dict[str, list[str]]:
    """Return the changed jobs that a service awaits, by its image and by their own."""
    found: dict[str, dict[str, None]] = {}
    for step in steps.values():
        for wait in step.depends_on:
            job = steps.get(wait.service)
            is_awaited = wait.required and wait.condition is Condition.COMPLETED
            if is_awaited and job is not None and job.action is not Action.KEEP:
                for image in (image_content(step.spec), image_content(job.spec)):
                    found.setdefault(image, {})[wait.service] = None
    return {image: list(jobs) for image, jobs in found.items()}


def _gets_new_code_in_background(change: AppChange, step: ServiceStep) -> bool:
    """A server is left out, because the migration may be waiting for its new version."""
    spec, before = step.spec, step.before
    if step.is_dropped or (before and image_content(before.spec) == image_content(spec)):
        return False
    if job_schedule(spec):
        return True
    return (
        before is not None
        and not (is_job(spec) or is_reachable(spec) or shares_namespaces(change.after, spec))
        and not any(
            spec.name in change.new_callees(other)
            for other in change.steps.values()
            if other is not step and other.action is not Action.REMOVE
        )
    )
