"""Finds and builds the records that say why versions have failed. Pure."""

from collections.abc import Callable, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.version_notes import note_of
from manager.state.view import View
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.spec_journal import Outcome, SpecJournal
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.formats.wording import first_names
from shoal.model.git.sources import TOKEN_PREFIX
from shoal.model.objects import EPOCH
from shoal.model.rollouts import VersionFailure

NO_REASON = "no reason was recorded"
KEPT_SERVICES = 5
TEXT_BYTES = 1000
LINES_BYTES = 4000
"""Of one service's last lines."""


def apps_with_failures(view: View, only: str = "") -> list[str]:
    """Return the apps that may have a failed version, or have a record of one."""
    journals = (
        journal
        for journal in view.all_keyed(SpecJournal, only)
        if any(entry.outcome is Outcome.FAILED for entry in journal.entries)
    )
    versions = (
        version
        for version in view.all_keyed(AppVersion, only)
        if version.state is VersionState.FAILED
    )
    records = (*journals, *versions, *view.all_keyed(VersionFailure, only))
    return sorted({record.id.split("/")[1] for record in records})


def failure_of(view: View, version: AppVersion) -> VersionFailure | None:
    """Return the version's record, unless the version has worked since, or is another one."""
    record = view.keyed(VersionFailure, f"{version.app}/{version.number}")
    if record is None or version.state is VersionState.DEPLOYED:
        return None
    is_same = (record.source, record.created_at) == (version.source, _fixed_time(version))
    return record if is_same else None


def is_git_version(view: View, version: AppVersion) -> bool:
    """Whether a git source has deployed the version, so that viewers get no reasons."""
    note = note_of(view, version)
    return note is not None and note.person.startswith(TOKEN_PREFIX)


def new_failure(
    view: View,
    version: AppVersion,
    summary: str,
    services: Sequence[ServiceFailure],
    now: datetime,
) -> VersionFailure:
    """Return a record that has yet to pass `masked_and_bounded`."""
    return VersionFailure(
        id=VersionFailure.id_for(f"{version.app}/{version.number}"),
        created_at=_fixed_time(version),
        updated_at=now,
        source=version.source,
        summary=summary,
        services=tuple(services),
        is_from_git=is_git_version(view, version),
        awaits_lines=bool(services),
    )


def masked_and_bounded(record: VersionFailure, mask: Callable[[str], str]) -> VersionFailure:
    """Mask first, because a value that is cut in two would no longer be found."""

    def text(whole: str) -> str:
        data = mask(whole).encode(errors="replace")
        kept = data[: TEXT_BYTES - len("…".encode())].decode(errors="ignore")
        return data.decode() if len(data) <= TEXT_BYTES else f"{kept}…"

    def last_lines(lines: Sequence[str]) -> tuple[str, ...]:
        kept = list(map(text, lines))
        while sum(len(line.encode()) + 1 for line in kept) > LINES_BYTES:
            del kept[0]
        return tuple(kept)

    services = (
        replace(
            service,
            message=text(service.message),
            outcome=text(service.outcome),
            log_lines=last_lines(service.log_lines),
        )
        for service in record.services[:KEPT_SERVICES]
    )
    return replace(record, summary=text(record.summary), services=tuple(services))


def _fixed_time(version: AppVersion) -> datetime:
    """A version of the Engine API has no fixed time until it is stored."""
    return EPOCH if version.source == ENGINE_API else version.created_at


def failed_services(services: Sequence[ServiceFailure]) -> str:
    """Return the summary of a version whose services have failed."""
    return f"{first_names([service.service for service in services], KEPT_SERVICES)} failed"
