"""Decides which version a planned intent adds to the history, and of which release. Pure."""

from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace

from manager.apps.desired_state.app_state import AppState
from manager.apps.history.journal_outcomes import settled_state, unproven_services
from manager.apps.history.releases import History
from manager.apps.history.rollback_choice import (
    is_after_failure,
    last_attempt,
    rollback_version,
    skipped_versions,
    way_further_back,
)
from manager.apps.history.versions import current_specs, next_version, running_rollout
from manager.apps.intents.kinds import (
    ChangeDomains,
    ChangeValues,
    Deploy,
    Edit,
    Fix,
    Intent,
    Rollback,
    Scale,
    UpdateImages,
)
from manager.apps.render.domains import without_domains
from manager.apps.render.target import Target
from manager.apps.services.service_specs import resolved
from manager.state.replicas import effective_replicas
from manager.state.view import View
from shoal.model.apps.scale import are_same_specs, is_same_spec
from shoal.model.apps.spec_differences import differing_services
from shoal.model.apps.version_ledger import ANSWERED, VersionFacts
from shoal.model.apps.versions import (
    EDIT,
    SCHEDULED_UPDATE,
    SHOAL_DEPLOY,
    SHOAL_DOMAIN,
    SHOAL_UPDATE,
    AppVersion,
    VersionState,
)
from shoal.model.defaults import Mode, job_schedule, mode_of
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.rollouts import AppRollout
from shoal.model.shoal_labels import DOMAIN_FROM_FLAG
from shoal.model.spec.service import ServiceSpec


class VersionPlan:
    """`view` is the cluster before the plan, and `draft` after it."""

    def __init__(
        self, view: View, draft: View, state: AppState, target: Target, now: datetime
    ) -> None:
        self._view = view
        self._draft = draft
        self._history = state.history
        self._stopped = state.stopped
        self._target = target
        self._now = now
        self._specs = current_specs(draft, target.app.name)

    def history(self, *, changes_services: bool) -> History:
        """Return the history with the planned version, unless it has that already."""
        history, intent = self._history, self._target.intent
        is_of_release = isinstance(intent, Deploy | Edit | Rollback)
        if isinstance(intent, Scale) or not (is_of_release or self._target.app.services):
            return history
        restores_data = isinstance(intent, Rollback) and intent.swap is not None
        for last in () if restores_data else history.versions[-1:]:
            is_same = not changes_services and are_same_specs(last.services, self._specs)
            if is_same or last.services == self._specs:
                return self._repeated(last, changes_services=changes_services)
        rollout = running_rollout(self._view, history.app)
        watched = rollout.app_version if rollout is not None else 0
        unfinished = [
            version
            for version in history.versions
            if version.state is VersionState.UNFINISHED
            if version.number == watched or not history.facts(version).awaited
        ]
        current = history.current
        is_known = current is not None and (self._target.amends or current in history.worked())
        if is_known and not (unfinished or changes_services or restores_data):
            return history
        for version in unfinished:
            state = settled_state(history, version)
            state = VersionState.SUPERSEDED if state is VersionState.UNFINISHED else state
            history = history.with_version(replace(version, state=state))
        version = self._new_version()
        return history.with_version(version, self._facts(version))

    def _repeated(self, last: AppVersion, *, changes_services: bool) -> History:
        facts = self._history.facts(last)
        if self._target.deploy:
            facts = replace(facts, behind=())
        if self._target.deploy and last.state is not VersionState.DEPLOYED:
            left_out = {*self._facts(last).unproven} - self._target.app.services.keys()
            facts = replace(facts, unproven=tuple(sorted({*facts.unproven, *left_out})))
        if changes_services and last.state is not VersionState.UNFINISHED:
            new = self._facts(last)
            unproven = tuple(sorted({*facts.unproven, *new.unproven}))
            facts = replace(
                facts, unproven=unproven, untried=tuple(sorted({*facts.untried, *new.untried}))
            )
            last = replace(last, state=VersionState.UNFINISHED, updated_at=self._now)
        return self._history.with_version(last, facts)

    def _new_version(self) -> AppVersion:
        history, target = self._history, self._target
        source = _source_of(target.intent)
        version = next_version(self._draft, history.app, history.versions, source, self._now)
        unchosen = {spec.name for spec in target.deploy.unchosen} if target.deploy else set()
        waits = dict(version.depends_on) | {
            # `--no-deps` leaves out dependencies that the service still has.
            name: {
                o: when for o, when in version.depends_on.get(name, {}).items() if o in unchosen
            }
            | {
                dependency.service: dependency.condition.value
                for dependency in service.depends_on
                if dependency.required or target.restores
            }
            for name, service in target.intent.app.services.items()
            if not (target.deploy and name in target.deploy.reseeded)
            if not isinstance(target.intent, Fix)
        }
        return replace(
            version,
            state=VersionState.UNFINISHED,
            restores=target.restores,
            changes=tuple(differing_services(history.live, version.services)),
            depends_on={name: others for name, others in waits.items() if others},
        )

    def _facts(self, version: AppVersion) -> VersionFacts:
        history, target = self._history, self._target
        release, behind = history.release_of(history.live), history.lag(history.live).behind
        if (restored := history.numbered(target.restores)) is not None:
            release, behind = history.release(restored), history.facts(restored).behind
        elif isinstance(target.intent, Deploy | Edit):
            new = {
                name: self._earlier_release(spec) or version.number
                for name, spec in self._specs.items()
                if not self._keeps_release(spec)
            }
            new |= dict.fromkeys(target.switched, version.number)
            release = {**release, **new}
            left = () if target.deploy else behind
            behind = tuple(name for name in left if name not in (*new, *target.removed))
        unwatched = {
            name: spec
            for name, spec in self._specs.items()
            if name not in target.app.services or name in self._stopped
        }
        return VersionFacts(
            created_at=version.created_at,
            releases=tuple(release[name] for name in sorted(self._specs)),
            behind=behind,
            unproven=tuple(sorted(unproven_services(history, unwatched))),
            untried=tuple(
                name
                for name in sorted(self._specs)
                if self._needs_no_task(name)
                if not is_same_spec(history.live.get(name), self._specs[name])
            ),
        )

    def _needs_no_task(self, name: str) -> bool:
        """Whether the service's rollout can succeed without running its spec."""
        service, spec = self._draft.service_named(name), self._specs[name]
        if service is None or name in self._stopped or job_schedule(spec):
            return True
        return mode_of(spec) is Mode.REPLICATED and not effective_replicas(self._draft, service)

    def _earlier_release(self, spec: ServiceSpec) -> int:
        """Return the release that a spec returns to, perhaps with other values; 0 if none."""
        history = self._history
        if (reverted := self._target.reverted.get(spec.name)) is not None:
            with suppress(InvalidArgument):  # it needs an object that the new files do not
                if is_same_spec(resolved(self._draft, reverted, None), spec):
                    return history.release_number(history.working(spec.name))
        return history.release_number(spec)

    def _keeps_release(self, spec: ServiceSpec) -> bool:
        """Whether the service gets at most other settings, replicas or `--domain`."""
        if (before := self._history.live.get(spec.name)) is None:
            return False
        if (reconfigured := self._target.reconfigured.get(spec.name)) and before != spec:
            try:
                before = resolved(self._draft, reconfigured, None)
            except InvalidArgument:  # the running files need an object that the new ones do not
                return False
        if any(DOMAIN_FROM_FLAG in side.labels for side in (before, spec)):
            before, spec = without_domains(before), without_domains(spec)
        return is_same_spec(before, spec)


def _source_of(intent: Intent) -> str:
    match intent:
        case Rollback():
            return f"rollback to {intent.version}"
        case ChangeValues():
            return intent.command
        case ChangeDomains():
            return SHOAL_DOMAIN
        case UpdateImages():
            return SCHEDULED_UPDATE if intent.is_scheduled else SHOAL_UPDATE
        case _:
            return SHOAL_DEPLOY if isinstance(intent, Deploy) else EDIT


def skip_notices(history: History, intent: Rollback) -> tuple[str, ...]:
    """Name the releases that a rollback without a version passes over."""
    restored = rollback_version(history, intent.version)
    if not intent.is_default or not (skipped := skipped_versions(history, restored)):
        return ()
    names = ", ".join(f"version {v.number} ({_why_skipped(v)})" for v in skipped)
    notice = (
        f"the rollback skips {names}, and returns to version {restored.number}. To choose"
        f" another version, name it, as in `shoal rollback {history.app} {skipped[-1].number}`"
    )
    return (notice,)


def _why_skipped(version: AppVersion) -> str:
    is_deployed = version.state is VersionState.DEPLOYED
    return "not all of its services have worked" if is_deployed else version.state.value


def idle_rollback_notice(view: View, history: History, intent: Rollback) -> str:
    """Explain a rollback that changes nothing. It succeeds only if that may be meant."""
    restored = rollback_version(history, intent.version)
    runs = f"{history.app} already runs the release of version {restored.number}"
    advice = way_further_back(history, restored)
    if not intent.is_default:
        return f"{runs}; a rollback keeps variables, secrets, domains and replicas"
    if not is_after_failure(history):
        raise FailedPrecondition(
            f"nothing to roll back: version {restored.number} differs only in settings, which a"
            f" rollback keeps; {advice}"
        )
    last, attempt = history.last_release_change(), last_attempt(history)
    is_unreached = last.restores and history.release(last) != history.release(restored)
    if is_unreached and not attempt and _has_failed_task(view, history.app):
        raise FailedPrecondition(
            f"the rollback to version {last.restores} failed, and {history.app} still runs the"
            f" release of version {restored.number}; `shoal rollback {history.app}"
            f" {last.restores}` tries again, and `shoal history {history.app}` lists the others"
        )
    if attempt == ANSWERED:
        raise FailedPrecondition(f"nothing to roll back: {runs}; {advice}")
    return f"the last deploy failed, and {runs}; {advice}"


def _has_failed_task(view: View, app: str) -> bool:
    """Whether a task has failed the app's last rollout, rather than a client's change."""
    rollout = view.keyed(AppRollout, app)
    steps = rollout.services.values() if rollout is not None else ()
    return any(step.now.failure and step.now.failure.task_id for step in steps)
