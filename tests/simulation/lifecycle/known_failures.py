"""The breaches of the five rules that the product still has. This list only shrinks.

An entry excuses the failures of its own kind, in every history. `test_histories.py` fails once
the entry's own history no longer shows it: then delete the entry.
"""

from typing import NamedTuple


class Known(NamedTuple):
    """`history` is the function in `histories.py` that shows the failure."""

    rule: int
    history: str
    sentence: str


KNOWN = {}
