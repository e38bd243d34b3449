"""What every example goes through: a deploy, an update, a drain and a power cut."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable

from tests.e2e.examples.example import PATIENCE, Example
from tests.polling import eventually


class Scenario(ABC):
    """A subclass speaks the program's protocol. It raises `OSError` if a request fails.

    Attributes:
        service: the key of the service whose node is drained, and later loses its power.
        cuts_network: that node also loses its network for a while.
        acknowledged: the values that the program has accepted, and must therefore keep.
    """

    service: str
    cuts_network = False

    def __init__(self, example: Example) -> None:
        self.example = example
        self.acknowledged: set[str] = set()
        self._numbers = itertools.count()

    @abstractmethod
    def write(self, node: str, value: str) -> None:
        """Store a value through a node's published port; return when it is acknowledged."""

    @abstractmethod
    def read(self, node: str) -> set[str]:
        """Return the stored values."""

    @abstractmethod
    def update(self) -> None:
        """Edit the project, deploy it, and check that the change took effect."""

    def run(self) -> None:
        cuts = (self.cut_network, self.cut_power) if self.cuts_network else (self.cut_power,)
        for step in (self.deploy, self.update, self.drain, *cuts):
            step()
            self.check()
            self.example.log(f"{step.__name__}: {len(self.acknowledged)} values are there")

    def deploy(self) -> None:
        self.example.shoal("deploy")
        self.check()
        self.example.redeploy_unchanged()

    def drain(self) -> None:
        node = self.example.node_of(self.service)
        self.example.drain(node)
        self.example.await_replicas()
        self.check()
        self.example.activate(node)

    def cut_network(self) -> None:
        with self.example.network_cut(self.example.node_of(self.service)):
            self.during_network_cut()
        self._await_recovery()

    def during_network_cut(self) -> None:  # noqa: B027
        """Check what must work, or must not happen, while the node is unreachable."""

    def cut_power(self) -> None:
        with self.example.power_cut(self.example.node_of(self.service)):
            self.during_power_cut()
        self._await_recovery()

    def _await_recovery(self) -> None:
        self.example.await_replicas()
        for node in self.example.nodes:
            self.patiently(self.read, node)

    def during_power_cut(self) -> None:  # noqa: B027
        """Check what must work without the node."""

    def check(self) -> None:
        """Write and read through each node. No request may fail."""
        for node in self.example.nodes:
            self.add_value(node)
            assert self.acknowledged - self.read(node) == set(), f"lost, as read through {node}"

    def add_value(self, node: str) -> None:
        value = f"value-{next(self._numbers)}"
        self.write(node, value)
        self.acknowledged.add(value)

    def patiently[T](self, request: Callable[[str], T], node: str) -> T:
        """Repeat a request until it succeeds."""

        def attempt() -> T | OSError:
            try:
                return request(node)
            except OSError as error:
                return error

        return eventually(
            attempt, lambda result: not isinstance(result, OSError), PATIENCE, 0.5
        )
