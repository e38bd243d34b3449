"""The risks that a branch waits with. Their IDs have a record of their own. Pure."""

from collections.abc import Sequence

from msgspec.structs import asdict

from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.apps.risks import RiskyChange
from shoal.model.changes import Change
from shoal.model.git.sources import GitBranch, GitRiskIDs, StoredRisk


def without_id(risk: RiskyChange) -> StoredRisk:
    return StoredRisk(kind=risk.kind, service=risk.service, message=risk.message)


def storing_ids(view: View, branch: GitBranch, risks: Sequence[RiskyChange]) -> Change:
    ids = tuple(risk.id for risk in risks)
    return put(
        view, GitRiskIDs(id=GitRiskIDs.id_for(branch.app), attempt=branch.attempt, ids=ids)
    )


def waiting_risks(view: View, branch: GitBranch) -> tuple[RiskyChange, ...]:
    """Return the branch's risks."""
    # COMPAT(stored 0.5): The risks that a leader before 0.6 has stored have no IDs.
    record = view.keyed(GitRiskIDs, branch.app)
    ids = dict(enumerate(record.ids)) if record and record.attempt == branch.attempt else {}
    return tuple(
        RiskyChange(**asdict(risk), id=ids.get(position, ""))
        for position, risk in enumerate(branch.risks)
    )
