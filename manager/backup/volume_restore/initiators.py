"""Finds and reruns the jobs that initiate a MongoDB replica set, which no dump has. Pure."""

import posixpath
import re
from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.rollout.service_stops import starting_again
from manager.orchestration.tasks.readiness import finished_run, readiness_of
from manager.state.view import View, is_stopped
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.members.settings import config_setting
from shoal.model.apps.versions import app_of
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.changes import Change, Update
from shoal.model.defaults import is_job, job_schedule, restart_rule
from shoal.model.ids import ConfigID, IdSource
from shoal.model.objects import JobStatus, Service
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import RestartCondition

_INITIATES = re.compile(r"\brs\.initiate\b|\breplsetinitiate\b")
_WRITES = re.compile(
    r"seed|migrat|\bmongo(import|restore|files)\b|\b(npm|npx|pnpm|yarn|node) "
    r"|\b(insert|update|delete|remove|replace|rename|drop|create|save|bulk|find|aggregate)"
    r"\w*['\"]?\s*[(:,]"
)
_PATH_PART = re.compile(r"[\w.*-]+")
_SCRIPTS = (".sh", ".js", ".mjs", ".cjs", ".ts", ".py", ".rb", ".php")


def is_initiator(view: View, service: Service) -> bool:
    """Whether a service has run once, and its command initiates a replica set."""
    spec = service.spec
    if job_schedule(spec) or is_temporary(spec.labels) or is_stopped(view, service):
        return False
    check = view.keyed(RestoreCheck, app_of(spec.labels))
    was_rerun = check is not None and spec.name in check.initiators  # it may have failed
    may_end = is_job(spec) or restart_rule(spec).condition is not RestartCondition.ANY
    has_failed = is_job(spec) and readiness_of(view, service).given_up
    has_run = bool((was_rerun and may_end) or has_failed or finished_run(view, service))
    return has_run and any(map(_INITIATES.search, _scripts(view, service).values()))


def may_write(view: View, job: Service) -> bool:
    """Whether a job shows a sign of a seed, or names a script that Shoal cannot read."""
    scripts = _scripts(view, job)
    text = "\n".join(scripts.values())
    unread = set(_PATH_PART.findall(text)).difference(scripts)
    return bool(_WRITES.search(text)) or any(name.endswith(_SCRIPTS) for name in unread)


def _scripts(view: View, job: Service) -> dict[str, str]:
    """Return the command under "", and the configs that it names by their file names."""
    container = job.spec.task_template.container_spec or ContainerSpec()
    command = " ".join((*container.command, *container.args)).lower()
    named = set(_PATH_PART.findall(command))
    return {"": command} | {
        name: config_setting(config.data).text
        for reference in container.configs
        if reference.file and (name := posixpath.basename(reference.file.name).lower()) in named
        if (config := view.config(ConfigID(reference.config_id)))
    }


def running_again(view: View, job: Service, now: datetime, ids: IdSource) -> Sequence[Change]:
    """Return the changes that run a job again. Its spec stays, so no version is recorded."""
    if not is_job(job.spec):
        return starting_again(view, job, now, ids, completed=True)
    before = job.job_status or JobStatus()
    begun = JobStatus(iteration=before.iteration + 1, last_execution=now)
    return (Update(replace(job, job_status=begun, updated_at=now)),)
