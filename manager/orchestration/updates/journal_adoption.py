"""Guesses the journal of a service whose spec was written without an entry. Pure.

Restores write such specs. The leader stores the guess at once.

COMPAT(stored 0.4): Managers before 0.5 wrote no entries either.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.orchestration.tasks.update_rules import ROLLBACK_STATES
from manager.orchestration.updates.spec_outcomes import shown_outcome
from manager.state.view import View
from shoal.model.apps.scale import is_same_spec, spec_digest
from shoal.model.apps.spec_journal import Outcome, SpecEntry, Writer
from shoal.model.apps.version_ledger import FAILED, AppLedger, Attempt
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState, app_of
from shoal.model.objects import EPOCH, Service
from shoal.model.rollouts import AppRollout
from shoal.model.spec.service import ServiceSpec


def guessed_entries(view: View, service: Service) -> tuple[SpecEntry, ...]:
    """Return entries for the spec that last worked, the one before the present, and that."""
    guess, spec, entries = _Guess(view, service), service.spec, list[SpecEntry]()
    working = ledger_working(view, service)
    if working is not None and not is_same_spec(working, spec):
        entries.append(guess.earlier(working, Outcome.WORKED))
    if _was_rolled_back(service):
        present = replace(guess.earlier(spec, Outcome.TRYING), by=Writer.UNDO)
        if (failed := _undone_spec(view, service)) is not None:
            entries.append(undone := guess.undone(failed))
            present = replace(present, after=undone.after, app_version=undone.app_version)
    else:
        previous = service.previous_spec
        if previous is not None and not any(is_same_spec(previous, s) for s in (spec, working)):
            entries.append(guess.earlier(previous, Outcome.REPLACED))
        present = guess.present()
    if guess.is_silent():
        outcome = Outcome.SILENT
    elif is_same_spec(working, spec):
        outcome = Outcome.WORKED
    else:
        outcome, _ = shown_outcome(view, service, working, EPOCH)
    return *entries, replace(present, outcome=outcome, spec=None)


def ledger_working(view: View, service: Service) -> ServiceSpec | None:
    """Return the last spec that worked according to the ledger, unless that is outdated."""
    name, previous, app = service.spec.name, service.previous_spec, app_of(service.spec.labels)
    ledger, versions = view.keyed(AppLedger, app), view.all_keyed(AppVersion, app)
    if ledger is None or not all(map(ledger.knows, versions)):
        return None
    specs = {version.number: version.services.get(name) for version in versions}
    working = specs.get(ledger.working.get(name, 0))
    is_known = previous is None or any(is_same_spec(previous, one) for one in specs.values())
    return working if is_known else None


class _Guess:
    def __init__(self, view: View, service: Service) -> None:
        app = app_of(service.spec.labels)
        self._service, self._name = service, service.spec.name
        self._versions: Sequence[AppVersion] = sorted(
            view.all_keyed(AppVersion, app), key=lambda version: -version.number
        )
        self._last = self._versions[0].number if self._versions else 0
        self._ledger = view.keyed(AppLedger, app) or AppLedger(id="")
        self._rollout = view.keyed(AppRollout, app)

    def earlier(self, spec: ServiceSpec, outcome: Outcome) -> SpecEntry:
        """Return an entry of the version that introduced a spec."""
        number = 0
        for version in self._versions:
            if is_same_spec(version.services.get(self._name), spec):
                number = version.number
            elif number:
                break
        return SpecEntry(
            by=Writer.ROLLOUT,
            digest=spec_digest(spec),
            after=number,
            app_version=number,
            outcome=outcome,
            spec=None if number else spec,
        )

    def present(self) -> SpecEntry:
        spec = self._service.spec
        entry = self._of_rollout(self.earlier(spec, Outcome.TRYING), spec)
        if entry.app_version and (self._is_in_last(spec) or self._may_be_older()):
            return entry
        return self._of_client(entry, spec)

    def undone(self, spec: ServiceSpec) -> SpecEntry:
        """Return the entry of a spec that the updater has rolled back."""
        entry, status = self.earlier(spec, Outcome.FAILED), self._service.update_status
        began = status.started_at if status is not None else EPOCH
        is_noted = began <= self._ledger.rolled_back_at or any(
            began < version.updated_at for version in self._versions[:1]
        )
        if not (is_noted or self._is_in_last(spec)):
            return self._of_client(entry, spec)
        entry = self._of_rollout(entry, spec)
        # A start may have brought it back long after it had worked.
        return entry if self._is_in_last(spec) else replace(entry, app_version=0, spec=spec)

    def is_silent(self) -> bool:
        number = self._ledger.unanswered.get(self._name)
        silent = (v.services.get(self._name) for v in self._versions if v.number == number)
        return is_same_spec(next(silent, None), self._service.spec)

    def _of_client(self, entry: SpecEntry, spec: ServiceSpec) -> SpecEntry:
        return replace(
            entry, by=Writer.CLIENT, after=self._last, app_version=self._last + 1, spec=spec
        )

    def _of_rollout(self, entry: SpecEntry, spec: ServiceSpec) -> SpecEntry:
        """Name the app's rollout as the writer, if the spec is its own."""
        rollout = self._rollout
        step = rollout.services.get(self._name) if rollout is not None else None
        if rollout is None or step is None or step.action == "keep":
            return entry
        own = (v for v in self._versions if v.number == rollout.app_version)
        is_own = any(is_same_spec(version.services.get(self._name), spec) for version in own)
        is_same_service = step.service_id == self._service.id
        if not is_own or (is_same_service and step.spec_version == self._service.spec_version):
            return entry
        number = rollout.app_version
        return replace(entry, rollout=rollout.uid, after=number, app_version=number)

    def _is_in_last(self, spec: ServiceSpec) -> bool:
        return any(is_same_spec(v.services.get(self._name), spec) for v in self._versions[:1])

    def _may_be_older(self) -> bool:
        """Whether the service may lack the last version's spec without a client's change."""
        last = self._versions[0]
        is_written = last.state is VersionState.DEPLOYED or (
            last.source == ENGINE_API and last.state is not VersionState.FAILED
        )
        return not is_written or self._ledger.attempt == Attempt(last.number, FAILED)


def _was_rolled_back(service: Service) -> bool:
    """Whether the updater has restored the spec, rather than a user or a deploy."""
    status = service.update_status
    return status is not None and status.state in ROLLBACK_STATES and not service.previous_spec


def _undone_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the spec of the newest task that the rollback has left behind."""
    tasks = view.tasks_of_service(service.id)
    task = max(
        (task for task in tasks if task.spec_version < service.spec_version),
        key=lambda task: task.spec_version,
        default=None,
    )
    is_other = task is not None and not is_same_spec(task.service_spec, service.spec)
    return task.service_spec if task is not None and is_other else None
