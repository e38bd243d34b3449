"""Gives risky changes their IDs, and finds those that the caller has not confirmed."""

from collections.abc import Collection, Iterable

import msgspec
from msgspec.structs import replace

from manager.access.visible_objects import VisibleObjects
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import caller_apps
from shoal.model.apps.risks import RiskyChange


def identified(
    sealer: Sealer, app: str, risks: Iterable[RiskyChange]
) -> tuple[RiskyChange, ...]:
    """Return the risks with IDs. A plain hash would let users test guesses of masked names."""

    def id_of(risk: RiskyChange) -> str:
        content = msgspec.json.encode((app, risk.kind, risk.service, risk.message))
        return sealer.digest(content, "risk")

    return tuple(replace(risk, id=id_of(risk)) for risk in risks)


def unconfirmed(
    view: View, risks: Iterable[RiskyChange], confirmed: Collection[str] | None
) -> tuple[RiskyChange, ...]:
    """Return the identified risks that `confirmed` does not name."""
    # COMPAT(stored 0.5): The waiting risks of a git branch from before 0.6 have no IDs, and are
    # confirmed by their messages. If the gateway masks one for the caller, only the masked form
    # counts: accepting the true one would confirm a guess.
    given = set(confirmed or ())
    rest = tuple(risk for risk in risks if risk.id not in given)
    if not (rest and given):
        return rest
    as_seen = VisibleObjects(view, apps).redacted if (apps := caller_apps()) else str
    return tuple(risk for risk in rest if as_seen(risk.message) not in given)
