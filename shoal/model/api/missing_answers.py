"""The notice that a response lacks one node's part. On the wire it is a sentence. Pure."""

import re
from typing import NamedTuple, override

LINES = "Lines"
_SENTENCE = re.compile(r"(.+?) of (.+?) are missing: (.*)", re.DOTALL)


class MissingAnswer(NamedTuple):
    """`what` begins the sentence, such as `The volumes`; `node` is a name."""

    what: str
    node: str
    reason: str

    @override
    def __str__(self) -> str:
        return f"{self.what} of {self.node} are missing: {self.reason}"


def missing_answer(notice: str) -> MissingAnswer | None:
    """Read a notice of a manager; None if it says something else."""
    # COMPAT(peer 0.8): Its managers send this sentence and its clients read it: keep it.
    found = _SENTENCE.fullmatch(notice)
    return MissingAnswer(*found.groups()) if found else None
