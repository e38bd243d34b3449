"""Connects a seeding in a thread with the task that waits for it."""


class Cancelled(Exception):
    """Nobody waits for the seeding any more."""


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
