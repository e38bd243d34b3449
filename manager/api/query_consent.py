"""Consent on the routes that make one change at once, and take it as `?confirmed=ID`.

A client shows a forecast or a plan, and sends the IDs of what it has shown. The write finds the
risks again, so one that has appeared or changed since then stops it. A kind in place of an ID
accepts all risks of that kind in advance.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from manager.apps.plan.risk_confirmation import UnconfirmedRisks, identified, require_consent
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.engine_http.call import Call
from shoal.model.api.error_body import NeedsConsent, RefusedRisk
from shoal.model.apps.risks import RiskyChange

_SHOWN = "shown"
"""The kind of a plan's effect. It stops only a client that has shown the plan."""
_CHECK_EFFECTS = "plan"


def with_ids(
    operations: ClusterOperations, risks: Iterable[RiskyChange]
) -> tuple[RiskyChange, ...]:
    """Return a forecast's risks with the IDs that `require_query_consent` accepts."""
    return identified(operations.sealer, "", risks)


def require_query_consent(
    operations: ClusterOperations, call: Call, risks: Iterable[RiskyChange]
) -> None:
    """Raise unless the query accepts each risk that needs consent."""
    with naming_parameters():
        require_consent(operations.memory, with_ids(operations, risks), call.texts("confirmed"))


def confirmations(operations: ClusterOperations, effects: Iterable[str]) -> tuple[str, ...]:
    """Return the values of `confirmed` with which a write may have only these effects."""
    return _CHECK_EFFECTS, *(risk.id for risk in with_ids(operations, _as_risks(effects)))


def require_shown(
    operations: ClusterOperations,
    call: Call,
    effects: Iterable[str],
    in_body: Sequence[str] = (),
) -> None:
    """Raise if the client has shown a plan that lacks one of these effects.

    `in_body` are the plan's confirmations, for a request that has its consent there.
    """
    confirmed = (*in_body, *call.texts("confirmed"))
    if _CHECK_EFFECTS in confirmed:
        with naming_parameters():
            require_consent(
                operations.memory, with_ids(operations, _as_risks(effects)), confirmed
            )


def _as_risks(effects: Iterable[str]) -> Iterator[RiskyChange]:
    for effect in effects:
        message = f"new since the plan was shown: {effect.removesuffix('.')}"
        yield RiskyChange(kind=_SHOWN, service="", message=message)


@contextmanager
def naming_parameters() -> Iterator[None]:
    """Say in a refusal for lack of consent how these routes take it."""
    try:
        yield
    except UnconfirmedRisks as error:
        ids = _query(risk.id for risk in error.risks)
        kinds = _query(risk.kind for risk in error.risks)
        raise NeedsConsent(
            f"{error}. Nothing was changed; to go on anyway, add {ids} (or, for all such risks,"
            f" add {kinds})",
            tuple(RefusedRisk(id=r.id, kind=r.kind, message=r.message) for r in error.risks),
        ) from error


def _query(values: Iterable[str]) -> str:
    return "&".join(f"confirmed={value}" for value in dict.fromkeys(values))
