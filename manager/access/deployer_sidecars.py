"""Records the sidecars that deployers wrote, to keep them from gaining privileges. Pure.

A record lasts as long as its service: a rollback can bring the deployer's spec back.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime

from manager.view import View
from shoal.model.access.records import DeployerSidecar
from shoal.model.changes import Change, Create, Delete
from shoal.model.errors import PermissionDenied
from shoal.model.objects import Service
from shoal.model.sidecars import is_sidecar


def recording(
    view: View, changes: Iterable[Change], now: datetime, *, by_deployer: bool
) -> Iterator[Change]:
    """Yield the record changes that accompany these service changes."""
    for change in changes:
        if not isinstance(service := change.object, Service):
            continue
        record = view.keyed(DeployerSidecar, service.id)
        if isinstance(change, Delete):
            yield from [Delete(record)] if record is not None else ()
        elif by_deployer and record is None and is_sidecar(service.spec):
            yield Create(DeployerSidecar(id=DeployerSidecar.id_for(service.id), created_at=now))


def refusal(sidecar: str, privilege: str) -> PermissionDenied:
    """Return the error for a change that would make a deployer's sidecar privileged."""
    return PermissionDenied(
        f"a deployer has written service {sidecar}, and it would share {privilege}: remove it"
        f" with `docker service rm {sidecar}` (its named volumes stay), and deploy it yourself"
    )
