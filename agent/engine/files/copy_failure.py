"""The error that `copy_program` reports to its caller."""


class Failure(Exception):
    """An error for the caller: class name and message."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind
