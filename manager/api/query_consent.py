"""Consent on the routes that make one change at once, and take it as `?confirmed=KIND`."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from manager.apps.plan.risk_confirmation import UnconfirmedRisks, identified, require_consent
from manager.operations.operations import Operations
from shoal.common.engine_http.call import Call
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import Conflict

# COMPAT(peer 0.7): Its command sends no consent to the routes of nodes.
OF_OLD_CLIENT = " (the `shoal` command of 0.7 cannot do that: upgrade the client)"


def require_query_consent(
    operations: Operations, call: Call, risks: Iterable[RiskyChange], hint: str = ""
) -> None:
    """Raise unless the query accepts each risk that needs consent. `hint` ends the refusal."""
    found, confirmed = identified(operations.sealer, "", risks), call.texts("confirmed")
    with naming_parameters("" if confirmed else hint):
        require_consent(operations.memory, found, confirmed)


@contextmanager
def naming_parameters(hint: str = "") -> Iterator[None]:
    """Say in a refusal for lack of consent how these routes take it."""
    try:
        yield
    except UnconfirmedRisks as error:
        query = "&".join(dict.fromkeys(f"confirmed={risk.kind}" for risk in error.risks))
        raise Conflict(
            f"{error}. Nothing was changed; to go on anyway, add {query}{hint}"
        ) from error
