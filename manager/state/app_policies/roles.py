"""Decides whether a service is a job or a server. Pure.

A seed and a server can look alike in a Compose file, so Shoal guesses from signs. Only `role`
makes that guess; `role_table` says what each command does with it.
`docs/design/jobs.md` prints `SIGNS`.
"""

import re
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from enum import Enum
from typing import NamedTuple

from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.app_policies.service_calls import used_services
from manager.state.member_groups import is_certain_member
from manager.state.view import View, adopted_volumes
from shoal.model.apps.one_shot import ServiceUptime, is_one_shot, may_run_once
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import SpecJournal, Writer, journal_key
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState, app_of, short_name
from shoal.model.defaults import (
    endpoint_of,
    has_health_check,
    is_job,
    job_schedule,
    restart_rule,
)
from shoal.model.ids import TaskID
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service
from shoal.model.run_options import address_ports
from shoal.model.spec.derived_values import once_per_spec
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import RestartCondition
from shoal.model.volumes.local_volumes import volume_mounts

SERVER_UPTIME = timedelta(minutes=10)
"""A service is no longer undecided once one of its tasks has run for so long."""
LONGEST_DEPLOY = timedelta(hours=1)
"""How long an unfinished app version counts as deploying; its client may have gone."""
_SETUP = re.compile(r"init(db|iate|ializer?)?|setup|create[a-z]*|creator|migrat[a-z]+")
_SEED = re.compile(r"seed(s|er)?|import")


class Kind(Enum):
    """A worker is meant to keep running too, but may yet be a long import.

    A probable job is treated as a job while it runs, and as undecided once it has exited.
    """

    SERVER = "server"
    WORKER = "worker"
    UNDECIDED = "undecided"
    PROBABLE_JOB = "probable job"
    JOB = "job"
    CRON_JOB = "cron job"

    @property
    def is_undecided(self) -> bool:
        return self in (Kind.UNDECIDED, Kind.PROBABLE_JOB)


class Sign(Enum):
    """The reasons for a role, in the words of the design page."""

    SCHEDULE = "It has a cron schedule."
    CONVERTED = "Shoal made it a job, because all its replicas exited with 0."
    JOB_MODE = (
        "Its `deploy.mode` is `replicated-job` or `global-job`, or another service depends on"
        " it with `service_completed_successfully`."
    )
    REACHABLE = "It has a published port, a domain or another route."
    MEMBER = "It is a [member of a cluster](../reference/clustered-software.md)."
    AWAITED_SETUP = (
        "Another service depends on it with `service_healthy`, but it may be a setup step: it"
        " has no `restart` key, and has not run for 10 minutes yet. Unlike other servers, it"
        " is not restarted when it exits with 0."
    )
    AWAITED_HEALTHY = "Another service depends on it with `service_healthy`."
    LONG_RUN = (
        "One of its tasks has run for 10 minutes. This sign does not apply to a service that"
        ' has `restart: "no"` and is named like a job.'
    )
    RESTARTS_ALWAYS = "It has `restart: always` or `restart: unless-stopped`."
    OLDER = "Shoal has no record of the deploy that created it, as when the `docker` CLI did."
    CHANGED_BY_CLI = "It has no `restart` key, and the `docker` CLI made its last change."
    LISTENS = (
        "It is named like a job and has no `restart` key, but Shoal has seen it listen on a"
        " port. Unlike other servers, it is not restarted when it exits with 0."
    )
    JOB_NAME = (
        "It is named like a job: its name has a word such as `migrate`, `init` or `setup`."
        ' With `restart: "no"` or without `restart`, the words `seed` and `import` count too.'
    )
    LONE_RUN = (
        'It has `restart: "no"`, or `seed` or `import` in its name. In addition, it has no'
        " health check and no volume, and no other service uses it."
    )
    NONE = "None of the above applies."


class Role(NamedTuple):
    """`has_job_name` is true for `mongo-init`, even if an earlier sign is the `reason`."""

    kind: Kind
    reason: Sign
    has_job_name: bool


class SeenPorts(NamedTuple):
    """What the leader has seen of a service's ports. `ServiceUptime` describes the fields."""

    listening_task: TaskID | None
    listens_since: datetime | None
    is_silent: bool
    is_unused: bool
    has_clients: bool
    leaving_task: TaskID | None


class _Rule(NamedTuple):
    kind: Kind
    applies: Callable[[View, Service], object]


def role(view: View, service: Service) -> Role:
    """Return the role that the service's first sign gives it."""
    reason = next(sign for sign, rule in SIGNS.items() if rule.applies(view, service))
    return Role(SIGNS[reason].kind, reason, is_named_like_job(service.spec))


def has_sign_of_probable_job(spec: ServiceSpec) -> bool:
    """Whether the spec alone leaves that role possible. Unlike `role`, it scans no app."""
    return is_named_like_job(spec) or _may_be_lone_run(spec)


@once_per_spec
def is_named_like_job(spec: ServiceSpec) -> bool:
    """A word for seeding is a weaker sign, because `cassandra-seed` is a database."""
    may_end = _never_restarts(spec) or may_run_once(spec)
    return _is_named(spec, _SETUP) or (may_end and _is_named(spec, _SEED))


def seen_ports(view: View, service: Service) -> SeenPorts | None:
    """Return None if nobody looks, because no rollout has created the service."""
    if (record := view.keyed(ServiceUptime, service.id)) is None:
        return None
    return SeenPorts(
        record.listening_task,
        record.listens_since,
        record.is_silent,
        record.is_unused,
        record.has_clients,
        record.leaving_task,
    )


def has_shown_to_last(view: View, service: Service) -> bool:
    """Whether one of the service's tasks has listened on a port, or has run for long."""
    seen = seen_ports(view, service)
    return (seen is not None and seen.listens_since is not None) or _has_run_long(view, service)


def _listens_despite_name(view: View, service: Service) -> bool:
    seen = seen_ports(view, service)
    has_listened = seen is not None and seen.listens_since is not None
    return has_listened and may_run_once(service.spec) and is_named_like_job(service.spec)


def _is_named(spec: ServiceSpec, word: re.Pattern[str]) -> bool:
    return any(map(word.fullmatch, re.findall("[a-z]+", short_name(spec).lower())))


def _never_restarts(spec: ServiceSpec) -> bool:
    return restart_rule(spec).condition is RestartCondition.NONE


def _may_be_lone_run(spec: ServiceSpec) -> bool:
    runs_once = _never_restarts(spec) or _is_named(spec, _SEED)
    return runs_once and not (has_health_check(spec) or volume_mounts(spec))


def _is_lone_run(view: View, service: Service) -> bool:
    spec = service.spec
    if not _may_be_lone_run(spec) or adopted_volumes(view, service):
        return False
    used = used_services(view, app_of(spec.labels))  # last, because it reads the whole app
    return not any(spec.name in names for names in used.values())


@once_per_spec
def is_reachable(spec: ServiceSpec) -> bool:
    """Whether the service has a published port or a route."""
    routes = routes_of(spec)
    has_ports = endpoint_of(spec).ports or address_ports(spec.labels)
    return bool(has_ports or routes.routers or routes.backends)


def is_older(view: View, service: Service) -> bool:
    """Whether nothing is known about the service's past, because no rollout has recorded it."""
    # COMPAT(stored 0.5): A service from before 0.6 has no record.
    return view.keyed(ServiceUptime, service.id) is None


def is_being_created(view: View, service: Service, now: datetime) -> bool:
    """Whether the app version that created the service is still deploying."""
    app = app_of(service.spec.labels)
    if not app or service.spec_version != 1 or now > service.created_at + LONGEST_DEPLOY:
        return False
    version = max(view.all_keyed(AppVersion, app), key=lambda v: v.number, default=None)
    if version is None or version.state is not VersionState.UNFINISHED or version.restores:
        return False
    is_created_by_it = version.source != ENGINE_API and version.updated_at <= service.created_at
    return is_created_by_it and version.services.get(service.spec.name) == service.spec


def _has_run_long(view: View, service: Service) -> bool:
    record = view.keyed(ServiceUptime, service.id)
    return record is not None and record.is_server


def _is_long_running(view: View, service: Service) -> bool:
    is_long_job = _never_restarts(service.spec) and is_named_like_job(service.spec)
    return _has_run_long(view, service) and not is_long_job


def _is_new(view: View, service: Service) -> bool:
    return not (is_older(view, service) or _has_run_long(view, service))


def _is_awaited_healthy(view: View, service: Service) -> bool:
    waits = stored_dependencies(view, app_of(service.spec.labels))
    return any(own.get(service.spec.name) == "service_healthy" for own in waits.values())


def _is_awaited_setup(view: View, service: Service) -> bool:
    """A setup step may get healthy once it has made certificates, and exit later."""
    is_new = may_run_once(service.spec) and _is_new(view, service)
    return (
        is_new and _is_awaited_healthy(view, service) and not _was_changed_by_cli(view, service)
    )


def _restarts_always(spec: ServiceSpec) -> bool:
    policy = spec.task_template.restart_policy
    is_unlimited = policy is not None and not policy.max_attempts
    return is_unlimited and restart_rule(spec).condition is RestartCondition.ANY


def _was_changed_by_cli(view: View, service: Service) -> bool:
    """A service of `docker stack deploy` without a restart policy stays as in Swarm."""
    return may_run_once(service.spec) and is_written_by_cli(view, service)


def is_written_by_cli(view: View, service: Service) -> bool:
    """Whether the spec came through the Engine API, as that of `shoal import` does."""
    journal, digest = view.keyed(SpecJournal, journal_key(service)), spec_digest(service.spec)
    writers = [
        entry.by
        for entry in (journal.entries if journal else ())
        if entry.digest == digest and entry.by is not Writer.UNDO
    ]
    return writers[-1:] != [Writer.ROLLOUT]


SIGNS: Mapping[Sign, _Rule] = {
    Sign.SCHEDULE: _Rule(Kind.CRON_JOB, lambda _, s: job_schedule(s.spec)),
    Sign.CONVERTED: _Rule(Kind.JOB, lambda view, s: is_one_shot(s.spec) and _is_new(view, s)),
    Sign.JOB_MODE: _Rule(Kind.JOB, lambda _, s: is_job(s.spec)),
    Sign.REACHABLE: _Rule(Kind.SERVER, lambda _, s: is_reachable(s.spec)),
    Sign.MEMBER: _Rule(Kind.SERVER, is_certain_member),
    Sign.AWAITED_SETUP: _Rule(Kind.SERVER, _is_awaited_setup),
    Sign.AWAITED_HEALTHY: _Rule(Kind.SERVER, _is_awaited_healthy),
    Sign.LONG_RUN: _Rule(Kind.WORKER, _is_long_running),
    Sign.RESTARTS_ALWAYS: _Rule(Kind.WORKER, lambda _, s: _restarts_always(s.spec)),
    Sign.OLDER: _Rule(Kind.WORKER, is_older),
    Sign.CHANGED_BY_CLI: _Rule(Kind.WORKER, _was_changed_by_cli),
    Sign.LISTENS: _Rule(Kind.SERVER, _listens_despite_name),
    Sign.JOB_NAME: _Rule(Kind.PROBABLE_JOB, lambda _, s: is_named_like_job(s.spec)),
    Sign.LONE_RUN: _Rule(Kind.PROBABLE_JOB, _is_lone_run),
    Sign.NONE: _Rule(Kind.UNDECIDED, lambda _view, _service: True),
}
"""The first sign that applies decides."""
