"""The everyday benchmark times the work that its rows name."""

from scripts.benchmarks.everyday.commands import COMMANDS
from scripts.benchmarks.everyday.parts import _command_row


class BoundSite:
    """A site whose deploy takes 9 seconds if the files that all sites share have changed."""

    def __init__(self, edits: list[str]) -> None:
        self._edits, self._deployed = edits, -1

    def run(self, line: str, connection: str = "local") -> float:
        if ">$FILES/" in line:
            self._edits.append(line)
        if not line.startswith("shoal deploy"):
            return 0
        is_changed, self._deployed = self._deployed != len(self._edits), len(self._edits)
        return 9 if is_changed else 1


def test_bound_files_are_new_and_then_unchanged_for_each_version() -> None:
    edits: list[str] = []
    sites = {name: BoundSite(edits) for name in ("today", "earlier")}
    rows = {
        command.note: _command_row(sites, BoundSite(edits), command, "local", 1).seconds
        for command in COMMANDS
        if command.note.endswith("bound files")
    }
    assert rows == {
        "new bound files": {"today": 9, "earlier": 9},
        "unchanged bound files": {"today": 1, "earlier": 1},
    }
