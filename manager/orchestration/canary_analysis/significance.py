"""The judge's statistical test: is an event more frequent on one side than on the other?"""

import math

RATIOS = (2, 5, 20, 100)
"""How much worse a bad version may be. The test is the mean of one test for each."""

CONVINCING = 1000.0
"""If requests fail independently and equally often on both sides, the evidence reaches this in
fewer than 1 of 1,000 canaries, however often it is computed (Ville's inequality)."""

SUSPICIOUS = 20.0
"""Evidence that is worth more time."""

_LARGEST_EXPONENT = 50.0


def evidence(here: int, there: int, share: float) -> float:
    """Return how much likelier the events are if one side is worse than if both are equal.

    That side had `here` events and the fraction `share` of all requests; the other had `there`.
    """
    exponents = (
        here * math.log(ratio) - (here + there) * math.log(share * ratio + 1 - share)
        for ratio in RATIOS
    )
    return sum(math.exp(min(exponent, _LARGEST_EXPONENT)) for exponent in exponents) / len(
        RATIOS
    )
