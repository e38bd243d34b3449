"""Waits until a node's report shows that a volume is removed."""

from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.scheduler.volume_claims import report_of
from manager.store.memory import Memory
from shoal.model.ids import NodeID

_REPORT_SECONDS = 10.0


async def await_removal_report(memory: Memory, node: NodeID, name: str) -> None:
    """Call this before answering a request that has removed a volume.

    A deploy that still found the volume in the report would not take its data for new, and
    would skip the migrations. A timeout is no error: the volume is gone, and without a quorum
    no report is stored.
    """
    await wait_until(memory, lambda: name not in report_of(memory, node).local, _REPORT_SECONDS)
