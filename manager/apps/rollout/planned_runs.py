"""Says what becomes of a rollout's runs of finished jobs when a restore overtakes it. Pure.

A run that only repeats a job was planned for other data, so it is left out. A changed job still
runs, because the new release may need its work on the restored data too.
"""

from manager.apps.history.versions import running_rollout, unwritten_services
from manager.apps.rollout.service_stops import deploy_fills_slots
from manager.apps.services.service_specs import with_force_update
from manager.orchestration.tasks.readiness import finished_run
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.lifecycle.service_calls import used_services
from manager.state.lifecycle.service_data import mounts_volume, ran_before_restore
from manager.state.view import View
from shoal.model.apps.backup_or_restore import ROLLBACK_RUN
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.defaults import is_job
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.spec.service import ServiceSpec


def without_repeat(view: View, rollout: AppRollout, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec to write for a planned one. It differs if a run is left out."""
    restore, job = view.keyed(AppRestore, rollout.app), view.service_named(spec.name)
    if restore is None or job is None or restore.run.startswith(ROLLBACK_RUN):
        return spec
    if restore.created_at < rollout.created_at or _is_changed(job, spec):
        return spec
    is_server = ran_before_restore(view, job) or deploy_fills_slots(view, job)
    is_finished = finished_run(view, job) and not is_server
    return _unforced(job, spec) if is_finished and _has_other_data(view, restore, job) else spec


def has_changed_run_ahead(view: View, job: Service) -> bool:
    """Whether a running rollout has yet to run a job that it changes."""
    name, rollout = job.spec.name, running_rollout(view, app_of(job.spec.labels))
    if rollout is None or name not in unwritten_services(view, rollout):
        return False
    version = view.keyed(AppVersion, f"{rollout.app}/{rollout.app_version}")
    spec = version.services.get(name) if version is not None else None
    return spec is not None and _is_changed(job, spec)


def _is_changed(job: Service, spec: ServiceSpec) -> bool:
    """Any change of its spec runs a service in a job mode."""
    if is_job(job.spec):
        return _unforced(job, spec) != job.spec
    return not has_same_tasks(job.spec, spec)


def _unforced(job: Service, spec: ServiceSpec) -> ServiceSpec:
    return with_force_update(spec, job.spec.task_template.force_update)


def _has_other_data(view: View, restore: AppRestore, job: Service) -> bool:
    """Whether the restore has replaced data that the job uses, or is about to."""
    is_replacing = restore.has_stopped and not restore.has_ended
    names = (job.spec.name, *used_services(view, restore.app).get(job.spec.name, ()))
    return any(
        mounts_volume(view, service, volume.volume)
        for service in filter(None, map(view.service_named, names))
        for volume in restore.volumes
        if volume.is_done or is_replacing
    )
