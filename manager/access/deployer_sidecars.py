"""Records the sidecars that deployers wrote, to keep them from gaining privileges. Pure.

A record lasts as long as its service: a rollback can bring the deployer's spec back.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime

from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.access.records import DeployerSidecar
from shoal.model.changes import Change, Delete
from shoal.model.errors import PermissionDenied
from shoal.model.objects import Service
from shoal.model.sidecars import is_sidecar


def recording(view: View, changes: Iterable[Change], now: datetime) -> Iterator[Change]:
    """Yield the records of the sidecars that a deployer writes with these changes."""
    for change in changes:
        if isinstance(change, Delete) or not isinstance(service := change.object, Service):
            continue
        if is_sidecar(service.spec):
            yield from edit(view, DeployerSidecar, service.id, now)


def refusal(sidecar: str, privilege: str) -> PermissionDenied:
    """Return the error for a change that would make a deployer's sidecar privileged."""
    return PermissionDenied(
        f"a deployer has written service {sidecar}, and it would share {privilege}: remove it"
        f" with `docker service rm {sidecar}` (its named volumes stay), and deploy it yourself"
    )
