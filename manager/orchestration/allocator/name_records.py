"""Stores who owns the DNS names on a network. Pure. Keyed by the network's ID."""

from datetime import datetime

from manager.state.keyed_changes import delete, edit
from manager.state.name_owners import owners_on
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.ids import IdSource, NetworkID
from shoal.model.services.network_names import NetworkNames


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Bring a network's `NetworkNames` up to date."""
    del ids
    if (network := view.network(NetworkID(key))) is None:
        return NOTHING
    if owners := owners_on(view, network):
        changes = edit(view, NetworkNames, key, now, owners=owners)
    else:
        changes = delete(view, NetworkNames, key)
    return Decision(groups=(Group(changes, "owners of DNS names"),)) if changes else NOTHING
