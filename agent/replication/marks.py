"""The text of a mark: random, after its `Generation` if it has one. Pure.

COMPAT(stored 0.5): Marks from before 0.6 have no generation.
"""

import re

from shoal.model.replication.history import Generation

_NUMBERED = re.compile(r"([0-9]{1,18})\.([0-9]{1,18})\.")
_LONGEST = 64


def new_mark(generation: Generation | None, random: str) -> str:
    if generation is None:
        return random
    return f"{generation.epoch}.{generation.number}.{random}"[:_LONGEST]


def generation_of(mark: str) -> Generation | None:
    found = _NUMBERED.match(mark)
    return Generation(epoch=int(found[1]), number=int(found[2])) if found else None
