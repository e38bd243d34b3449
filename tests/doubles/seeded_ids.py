"""Cluster IDs that repeat from run to run."""

import random

from shoal.model.ids import ID_BITS, id_from_bits


class SeededIds:
    """An `IdSource` whose IDs are the same for the same seed."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def new(self) -> str:
        return id_from_bits(self._random.getrandbits(ID_BITS))
