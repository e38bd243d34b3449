"""The progress of work that copies data, and the meter that measures it. Pure."""

from collections import deque
from datetime import datetime
from enum import StrEnum

from shoal.model.formats.json_names import FullJSON

CONTENT_SIZE = "X-Shoal-Content-Size"
"""The header with the bytes in the files that an archive holds, or would hold."""
STALLED_SECONDS, ENDED_SECONDS = 60.0, 1800.0
"""After so long without any activity, a copy is a problem, and then it is ended."""
_RATE_SECONDS = 10.0


class CopyProgress(FullJSON, frozen=True, kw_only=True):
    """The bytes that are `done`, their `total` if it is known, and the bytes per second.

    Attributes:
        idle_seconds: for how long the work has moved no bytes, and used no processor or disk.
    """

    done: int = 0
    total: int | None = None
    rate: float = 0.0
    idle_seconds: float = 0.0

    @property
    def fraction(self) -> float | None:
        """The part that is done; None if the total is unknown, or the data has outgrown it."""
        return self.done / self.total if self.total and self.done <= self.total else None

    @property
    def seconds_left(self) -> float | None:
        if self.total is None or self.fraction is None or self.rate < 1:
            return None
        return (self.total - self.done) / self.rate


class CopyKind(StrEnum):
    """Why data is copied. Each value can follow "the" in a sentence."""

    BACKUP = "backup"
    RESTORE = "restore"
    ROLLBACK = "rollback"
    RESTORE_TEST = "restore test"
    UPGRADE = "data upgrade"
    MOVE = "move"
    CHECK = "check of the backups"
    CLEANUP = "cleanup of the backups"
    IMAGE_BACKUP = "backup of images"
    IMAGE_RESTORE = "restore of images"
    DEFINITION_BACKUP = "backup of app definitions"
    EXPORT = "export"
    IMPORT = "import"


class RunningCopy(FullJSON, frozen=True, kw_only=True):
    """Work that copies data now. Work for the whole cluster has no `app` and no `volume`.

    Attributes:
        kind: the value of a `CopyKind`; a later release may have more.
        node: the name of the node that reads or writes the volume.
        step: what that node does now.
        replaces_data: data is being replaced, so Shoal does not end the work if it stalls.
    """

    id: str
    kind: str
    app: str = ""
    volume: str = ""
    node: str = ""
    step: str = ""
    started_at: datetime
    replaces_data: bool = False
    progress: CopyProgress = CopyProgress()

    @property
    def subject(self) -> str:
        """Such as `backup of volume shop_data`."""
        if self.volume:
            return f"{self.kind} of volume {self.volume}"
        return f"{self.kind} of {self.app}" if self.app else self.kind


class CopyMeter:
    """Counts the bytes of one copy. One thread may `add`, while another reads the progress."""

    def __init__(self, total: int | None = None) -> None:
        self.total = total
        self._done = 0
        self._samples = deque[tuple[float, int]]()

    def add(self, size: int) -> None:
        self._done += size

    def advance_to(self, done: int) -> None:
        """Take over a program's own count."""
        self._done = max(self._done, done)

    @property
    def done(self) -> int:
        return self._done

    def progress(self, now: float) -> CopyProgress:
        """Return the progress at a monotonic time. The first call has no rate yet."""
        done, samples = self._done, self._samples
        samples.append((now, done))
        while len(samples) > 1 and samples[1][0] <= now - _RATE_SECONDS:
            samples.popleft()
        since, done_before = samples[0]
        rate = (done - done_before) / (now - since) if now > since else 0.0
        return CopyProgress(done=done, total=self.total, rate=rate)
