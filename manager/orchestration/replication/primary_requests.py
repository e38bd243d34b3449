"""Carries out what the primary of a replicated volume asks for. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.replication import rules
from manager.orchestration.replication.changes import change, failing, removal
from manager.state.view import View
from shoal.model.changes import Change, Group
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import Ask, CopyRequest
from shoal.model.replication.requests import Action, VolumeRequest

_CONVERSIONS = {Phase.CONVERTING: Action.REPLICATE, Phase.REVERTING: Action.REVERT}


def grant(view: View, volume: ReplicatedVolume, now: datetime) -> Group | None:
    """Answer the primary's request, unless it concerns the volume's whole group.

    A drop or join that changes nothing still raises the epoch, for which the primary waits.
    """
    record, request = volume.record, rules.request_of(view, volume.record)
    if request is None:
        return None
    ends = (request.ask, record.phase)
    changes: list[Change]
    if ends in ((Ask.REVERTED, Phase.REVERTING), (Ask.ABORT, Phase.CONVERTING)):
        changes = removal(view, volume, now, keeps_directory=True)
    elif (granted := _granted(record, request)) is not None:
        changes = change(view, volume, granted, now)
    else:
        return None
    wish = view.keyed(VolumeRequest, volume.name)
    if request.ask is Ask.ABORT and wish and wish.action is _CONVERSIONS.get(record.phase):
        changes.append(failing(wish, request.reason or "the conversion has failed", now))
    return Group(tuple(changes), f"the primary of volume {volume.name} asks: {request.ask}")


def _granted(record: VolumeRecord, request: CopyRequest) -> VolumeRecord | None:
    size = max(record.size, request.size)
    match request.ask, record.phase:
        case Ask.DROP, _:
            return rules.dropped(record, request.node)
        case Ask.JOIN, Phase.CREATING | Phase.REPLICATED | Phase.REVERTING:
            return rules.joined(record, request.node)
        case Ask.GROW, _:
            return replace(record, size=size)
        case (Ask.CONVERTED, Phase.CONVERTING) | (Ask.ABORT, Phase.REVERTING):
            return replace(record, phase=Phase.REPLICATED, size=size)
        case _:
            return None
