"""Plans how a volume gets the files of another major version, new ones or kept ones. Pure."""

from collections.abc import Sequence
from datetime import datetime
from itertools import count

from manager.apps.plan.databases.findings import Mismatch
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.data_locks import broken_swap
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.apps.data_upgrades import DataSwitch, DataUpgrades, KeptCopy, MajorFiles
from shoal.model.changes import Change
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.spec.service import ServiceSpec


def switch_for(view: View, found: Mismatch, spec: ServiceSpec, source: str = "") -> DataSwitch:
    """Return the switch after which `spec` can open its volume."""
    node, report = view.node(found.node_id), report_of(view, found.node_id)
    stem = f"{found.files.source}.pg{found.files_major}"
    names = (f"{stem}-{number}" if number > 1 else stem for number in count(1))
    place = found.new_place or found.files
    return DataSwitch(
        service=found.service,
        image=_tag(spec),
        volume=found.files.source,
        node_id=found.node_id,
        hostname=node.name if node else found.node_id,
        present=MajorFiles(major=found.files_major, directory=found.files.directory),
        wanted=MajorFiles(major=found.image_major, directory=place.directory),
        copy=next(name for name in names if name not in (*report.local, *report.other)),
        source=source,
    )


def kept_copies(view: View, app: str) -> tuple[KeptCopy, ...]:
    """Return the copies that an app's switches have made, oldest first, also deleted ones."""
    record = view.keyed(DataUpgrades, app)
    return record.copies if record is not None else ()


def unfinished(view: View, app: str, specs: Sequence[ServiceSpec]) -> tuple[DataSwitch, ...]:
    """Return the switches to these specs that a node may have made without confirming them."""
    record, work = view.keyed(DataUpgrades, app), broken_swap(view, app)
    if record is None or work is None or work.job != record.job:
        return ()
    images = {spec.name: _tag(spec) for spec in specs}
    return tuple(s for s in record.switches if images.get(s.service) == s.image)


def requesting(
    view: View, app: str, job: str, switches: Sequence[DataSwitch], now: datetime
) -> tuple[Change, ...]:
    """Return the change that gives the job of a `DataSwap` its switches."""
    if not switches:
        return ()
    return edit(view, DataUpgrades, app, now, job=job, switches=tuple(switches))


def _tag(spec: ServiceSpec) -> str:
    return without_digest(image_of(spec))
