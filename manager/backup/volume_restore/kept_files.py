"""Chooses the files from before a major upgrade for a `shoal rollback --with-data`. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from manager.apps.history.releases import History
from manager.apps.plan.databases.findings import Mismatch
from manager.apps.plan.databases.switches import kept_copies, switch_for, unfinished
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from shoal.model.apps.data_upgrades import DataSwitch, KeptCopy
from shoal.model.apps.versions import AppVersion
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import utc_text

Returns = Mapping[DataSwitch, KeptCopy]
"""Switches, each with the copy that is its source."""


def returns_to(
    view: View, history: History, version: AppVersion, mismatches: Sequence[Mismatch]
) -> Returns:
    """Return a switch for each database that needs, and still has, a kept copy."""
    release, specs = history.release(version), version.services
    copies = sorted(kept_copies(view, history.app), key=lambda kept: kept.release == release)
    found: dict[str, tuple[DataSwitch, KeptCopy]] = {}
    for kept in copies:  # the last one wins: that of this release, or else the newest
        made = kept.switch
        for mismatch in (
            m for m in mismatches if not report_of(view, m.node_id).lacks(made.copy)
        ):
            switch = switch_for(view, mismatch, specs[mismatch.service], made.copy)
            if (switch.volume, switch.wanted) == (made.volume, made.present):
                found[switch.volume] = switch, kept
    for switch in unfinished(view, history.app, list(specs.values())):
        for kept in (kept for kept in copies if kept.switch.copy == switch.source):
            found[switch.volume] = switch, kept
    return dict(found.values())


def effects_of(returns: Returns) -> Iterator[str]:
    for switch, kept in returns.items():
        yield (
            f"volume {switch.volume} on {switch.hostname} gets back the files of PostgreSQL"
            f" {switch.wanted.major}, as version {kept.version} left them: the writes since"
            f" {utc_text(kept.at)} are given up"
        )
        yield f"its present files are kept as volume {switch.copy}, so you can return to them"


def check_nodes(view: View, app: str) -> None:
    """Raise if a copy's node is down: whether a rollback needs that copy is then unknown."""
    for made in (kept.switch for kept in kept_copies(view, app)):
        if (node := view.node(made.node_id)) is not None and is_lost(node):
            raise FailedPrecondition(
                f"node {node.name} is down, and has the files of PostgreSQL"
                f" {made.present.major} in volume {made.copy}: try again when it is back"
            )


def no_files(found: Mismatch) -> FailedPrecondition:
    return FailedPrecondition(
        f"{found.files.description} has the files of PostgreSQL {found.files_major}, and"
        " neither a copy on its node nor a backup of that version has those of PostgreSQL"
        f" {found.image_major}. To go back, load the output of pg_dumpall into a new volume"
    )
