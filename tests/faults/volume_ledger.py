"""What the clients of a database were told, and the two invariants of replicated volumes."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Run:
    """One container's writer. Its commits are numbered from 1; times are monotonic.

    Attributes:
        last_began: when its last acknowledged commit began; 0 if there is none.
    """

    node: str
    started: float
    acknowledged: int = 0
    last_began: float = 0


class Ledger:
    """Follows the file to which the writers of one database append, on whichever node."""

    def __init__(self, file: Path) -> None:
        file.touch()
        self.file = file
        self._offset = 0
        self._runs: dict[str, Run] = {}

    def runs(self) -> Mapping[str, Run]:
        with self.file.open("rb") as lines:
            lines.seek(self._offset)
            complete, newline, _ = lines.read().rpartition(b"\n")
        self._offset += len(complete + newline)
        for node, name, number, began in map(str.split, complete.decode().splitlines()):
            run = self._runs.setdefault(name, Run(node, float(began)))
            if int(number):
                run.acknowledged, run.last_began = int(number), float(began)
        return self._runs

    def acknowledged(self) -> dict[str, int]:
        """Return the number of acknowledged commits of each run."""
        return {name: run.acknowledged for name, run in self.runs().items()}

    def commit_times(self) -> list[float]:
        """Return when each acknowledged commit began, in order."""
        lines = map(str.split, self.file.read_text().split("\n")[:-1])
        return sorted(float(began) for _, _, number, began in lines if int(number))

    def has_committed_since(self, time: float) -> bool:
        return any(run.last_began > time for run in self.runs().values())


def missing_commits(
    acknowledged: Mapping[str, int], stored: Mapping[str, Sequence[int]]
) -> Iterator[str]:
    """Compare with what the database held afterwards: (rows, highest row, counter) by run."""
    for name, count in acknowledged.items():
        rows, highest, counter = stored.get(name, (0, 0, 0))
        if not rows == highest == counter:
            yield f"run {name} has {rows} rows up to {highest}, and its counter is {counter}"
        elif rows < count:
            yield f"{count - rows} of {count} acknowledged commits of run {name} are missing"


def deposed_commits(runs: Mapping[str, Run]) -> Iterator[str]:
    """Report commits that began and succeeded after the volume was in use elsewhere.

    Only a run that has committed counts as a use: a deposed node may still start one.
    """
    for name, run in runs.items():
        for later in runs.values():
            is_successor = later.node != run.node and later.acknowledged > 0
            if is_successor and run.started < later.started < run.last_began:
                late = run.last_began - later.started
                yield (
                    f"{run.node} acknowledged a commit of run {name} that began {late:.2f} s"
                    f" after the volume was in use on {later.node}"
                )
