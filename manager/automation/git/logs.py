"""The log of an attempt, in the leader's memory and in the store."""

import zlib
from collections import deque
from collections.abc import Iterable
from itertools import islice

from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.git.sources import GitBranch, GitLog

MAX_CHARACTERS = 128 << 10
_MAX_LINE = 4 << 10
_CUT = "(earlier lines were dropped)"


class Log:
    """Keeps the last `MAX_CHARACTERS`. `count` includes the lines that were dropped."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        self._lines: deque[str] = deque()
        self._size = self.count = 0
        self.add(lines)

    def add(self, texts: Iterable[str]) -> None:
        for line in (part[:_MAX_LINE] for text in texts for part in text.split("\n")):
            self._lines.append(line)
            self._size += len(line) + 1
            self.count += 1
            while self._size > MAX_CHARACTERS:
                self._size -= len(self._lines.popleft()) + 1

    def since(self, count: int = 0) -> tuple[str, ...]:
        """Return the lines after the first `count`."""
        dropped = self.count - len(self._lines)
        if count < dropped:
            return (_CUT, *self._lines)
        return tuple(islice(self._lines, count - dropped, None))


def sealed_log(sealer: Sealer, branch: GitBranch, log: Log) -> GitLog:
    identity, text = GitLog.id_for(branch.app), "".join(f"{line}\n" for line in log.since())
    sealed = sealer.seal(zlib.compress(text.encode(errors="replace")), identity)
    return GitLog(id=identity, attempt=branch.attempt, sealed=sealed)


def stored_lines(view: View, sealer: Sealer, app: str, attempt: str = "") -> tuple[str, ...]:
    """Return an app's stored log; with `attempt`, only if it is that one's."""
    record = view.keyed(GitLog, app)
    if record is None or attempt not in ("", record.attempt):
        return ()
    return tuple(
        zlib.decompress(sealer.open(record.sealed, record.id)).decode().split("\n")[:-1]
    )
