"""What the judge is told about a canary: counters and probes."""

from dataclasses import dataclass

from shoal.model.traffic import Sides


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeRound:
    """The result of `sent` GETs to each side. If no probe could be sent, `sent` is 0.

    Attributes:
        no_page: 400 or 404, if the new version has failed with it where the old one has a page.
    """

    sent: int = 0
    old_failed: int = 0
    new_failed: int = 0
    no_page: int = 0

    @property
    def both_fail(self) -> bool:
        return self.new_failed == self.old_failed == self.sent > 0

    @property
    def only_old_answers(self) -> bool:
        return self.old_failed < self.new_failed == self.sent


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The state of a canary at one moment.

    Attributes:
        at: seconds on a monotonic clock.
        probes: all finished rounds that the judge has asked for, in order.
        silent_nodes: names of the nodes that are silent, or whose Traefik counts no sides.
        new_tasks: the IDs of the running tasks of the new version.
    """

    at: float
    sides: Sides
    probes: tuple[ProbeRound, ...] = ()
    silent_nodes: tuple[str, ...] = ()
    new_tasks: frozenset[str] = frozenset()

    @property
    def has_counters(self) -> bool:
        """Whether `sides` is a measurement, even one of no requests."""
        return not self.silent_nodes or self.sides != Sides()
