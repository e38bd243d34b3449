"""Progress and cancellation of a seeding that runs in a thread."""


class Cancelled(Exception):
    """The task that waited for the seeding was cancelled."""


class Progress:
    """Counts files and bytes. Counting raises `Cancelled` once `is_cancelled` is set."""

    def __init__(self) -> None:
        self.files = 0
        self.size = 0
        self.is_cancelled = False

    def advance(self, *, files: int = 0, size: int = 0) -> None:
        if self.is_cancelled:
            raise Cancelled
        self.files += files
        self.size += size
