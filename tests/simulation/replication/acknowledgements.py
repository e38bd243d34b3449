"""The two invariants: no acknowledged write is lost, and two nodes never both acknowledge.

Writers only append to files, so a copy has a write if its file begins with what the writer saw.
The checks know the images and the store, and nothing that an agent believes.
"""

from collections import Counter
from collections.abc import Mapping

from msgspec import Struct

from manager.state.view import is_confirmed
from shoal.model.ids import NodeID
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from tests.doubles.simulated_data_path import SimulatedDataPath, files_of
from tests.doubles.simulated_disks import Chunks
from tests.simulation.truth import Revision, Truth

_IN_USE = (Phase.REPLICATED, Phase.REVERTING)


class Place(Struct, frozen=True):
    """Where a container writes: one mount of a volume, or a plain directory.

    `epoch`: of the node's saved record when the container started; None for a directory.
    """

    volume: str
    node: NodeID
    mount: str
    epoch: int | None


class Write(Struct, frozen=True):
    """A write that has begun. `expected`: what had been acknowledged by then."""

    place: Place
    chunk: int
    data: bytes
    began_at: float
    expected: Chunks


class _Ledger:
    """What is known about one volume."""

    def __init__(self, since_epoch: int = 0) -> None:
        self.since_epoch = since_epoch
        self.files: Chunks = {}
        self.first_writes: dict[tuple[NodeID, str], tuple[float, float]] = {}
        """When the first acknowledged write of each mount began, and when it returned."""


class Acknowledgements:
    """Checks each acknowledged write, and each change of a record.

    Attributes:
        destroyed: the copies, by node and uid, that a fault has deleted while current.
        is_restoring: the store is being filled from a backup, and no leader acts on it.
        last_at: by volume, when a write was last acknowledged.
    """

    def __init__(self, truth: Truth, data_paths: Mapping[NodeID, SimulatedDataPath]) -> None:
        self._truth = truth
        self._data_paths = data_paths
        self._ledgers: dict[str, _Ledger] = {}
        self._unfinished: Counter[tuple[NodeID, str, int]] = Counter()
        self._may_promote: dict[str, NodeID] = {}
        self.destroyed: set[tuple[NodeID, str]] = set()
        self.is_restoring = False
        self.last_at: dict[str, float] = {}

    # -- a person's decisions

    def accept_promotion(self, volume: str, node: NodeID) -> None:
        """A person asks to take this copy, which may lose writes and fences nobody."""
        self._may_promote[volume] = node

    # -- writes

    def begin(self, place: Place, chunk: int, data: bytes) -> Write:
        self._unfinished[place.node, place.mount, chunk] += 1
        expected = dict(self._ledger(place.volume).files)
        return Write(place, chunk, data, self._truth.now(), expected)

    def acknowledge(self, write: Write, files: Chunks) -> None:
        """Check a write whose flush has returned. `files`: what its container reads now."""
        place, ledger = write.place, self._ledger(write.place.volume)
        self._unfinished[place.node, place.mount, write.chunk] -= 1
        self.last_at[place.volume] = self._truth.now()
        if ledger.since_epoch and (place.epoch or ledger.since_epoch) < ledger.since_epoch:
            return
        self._check_single_writer(ledger, write)
        if ledger.files:
            self._require(write.expected, files, f"{place.volume} as {place.node} uses it")
        if len(write.data) > len(ledger.files.get(write.chunk, b"")):
            ledger.files[write.chunk] = write.data
        volume = self._truth.view.keyed(ReplicatedVolume, place.volume)
        if volume is not None and self._is_true(volume):
            self._check_current_copies(volume.record)
            self._check_equal_copies(volume.record, place)

    def _check_single_writer(self, ledger: _Ledger, write: Write) -> None:
        """A write that was on its way during a failover may return later; a new one not."""
        place = write.place
        began_at, _ = ledger.first_writes.setdefault(
            (place.node, place.mount), (write.began_at, self._truth.now())
        )
        for (node, _), (other_began_at, returned_at) in ledger.first_writes.items():
            if began_at < other_began_at and returned_at < write.began_at:
                self._truth.report(
                    f"two nodes acknowledge writes to {place.volume}: {place.node} after {node}"
                )
                return

    def _check_equal_copies(self, record: VolumeRecord, place: Place) -> None:
        """Two current copies differ only in writes that have not returned."""
        if not record.is_redundant or record.primary != place.node:
            return
        if self._data_paths[place.node].copy(record.uid).state.engine != place.mount:
            return
        if any((node, record.uid) in self.destroyed for node in record.current):
            return
        one, other = (self._files(node, record, durable=False) for node in record.current)
        for chunk in sorted(one.keys() | other.keys()):
            is_settled = not self._unfinished[place.node, place.mount, chunk]
            if is_settled and one.get(chunk) != other.get(chunk):
                self._truth.report(f"the current copies of {record.name} differ in {chunk}")
                return

    # -- records

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            before, after = event.before, event.after
            if isinstance(after, ReplicatedVolume) and self._is_true(after):
                if isinstance(before, ReplicatedVolume):
                    self._note_promotion(before, after.record)
                self._check_current_copies(after.record)

    def _is_true(self, volume: ReplicatedVolume) -> bool:
        return not self.is_restoring and is_confirmed(self._truth.view, volume)

    def _note_promotion(self, before: ReplicatedVolume, record: VolumeRecord) -> None:
        if record.current == (self._may_promote.get(record.name),) and (
            record.epoch > before.record.epoch
        ):
            del self._may_promote[record.name]
            is_safe = is_confirmed(self._truth.view, before)
            if not (is_safe and record.primary in before.record.current):
                self._ledgers[record.name] = _Ledger(record.epoch)

    def _check_current_copies(self, record: VolumeRecord) -> None:
        self.destroyed -= {
            (node, record.uid) for node in self._data_paths if node not in record.current
        }
        for node in record.current if record.phase in _IN_USE else ():
            if (node, record.uid) not in self.destroyed:
                files = self._files(node, record, durable=True)
                title = f"the current copy of {record.name} on {node}"
                self._require(self._ledger(record.name).files, files, title)

    def _files(self, node: NodeID, record: VolumeRecord, *, durable: bool) -> Chunks:
        image = self._data_paths[node].disk.images.get(record.uid)
        if image is None:
            return {}
        return image.durable if durable else files_of(image.contents())

    def _require(self, expected: Chunks, files: Chunks, title: str) -> None:
        for chunk, data in expected.items():
            if not files.get(chunk, b"").startswith(data):
                self._truth.report(
                    f"an acknowledged write is lost: {title} has {files.get(chunk)!r}"
                    f" in {chunk}, not {data!r}"
                )
                return

    def _ledger(self, volume: str) -> _Ledger:
        return self._ledgers.setdefault(volume, _Ledger())
