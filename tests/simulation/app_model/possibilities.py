"""Tracks all states that the rules allow, because timing decides among them."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from tests.simulation.app_model.rules import App


class Difference(AssertionError):
    """The product has done what no allowed state explains."""

    lines: list[Any]
    """The history that has led to it."""


class Possibilities:
    """The states of the model that agree with all that was observed."""

    def __init__(self, first: App) -> None:
        self.states = [first]

    def apply(self, change: Callable[[App], object]) -> None:
        self.states = _distinct(new for old in self.states for new in _outcomes(old, change))

    def let_time_pass(self) -> None:
        """Add each state that can follow without a command."""
        seen = {state.identity() for state in self.states}
        for state in self.states:
            for event, *arguments in state.events():
                for new in _outcomes(state, event, *arguments):
                    if (identity := new.identity()) not in seen:
                        seen.add(identity)
                        self.states.append(new)

    def come_to_rest(self) -> None:
        self.states = [state for state in self.states if not any(state.events())]

    def observe(self, subject: str, found: object, expected: Callable[[App], object]) -> None:
        """Keep the states that predict what was found; None predicts anything."""
        agreeing = [state for state in self.states if expected(state) in (found, None)]
        if not agreeing:
            allowed = sorted({f"  allowed {expected(state)}" for state in self.states})
            raise Difference("\n".join((subject, f"  found   {found}", *allowed)))
        self.states = agreeing


class NoOracle(Possibilities):
    """Has no states, and so predicts nothing."""

    def __init__(self) -> None:
        self.states = []

    def observe(self, subject: str, found: object, expected: Callable[[App], object]) -> None:
        """Accept anything."""


def _distinct(states: Iterable[App]) -> list[App]:
    return list({state.identity(): state for state in states}.values())


def _outcomes(state: App, change: Callable[..., object], *arguments: object) -> Iterator[App]:
    """Apply a change to copies of a state, once for each series of answers to `maybe`."""
    untried, planned, given = [[]], [], []

    def maybe(_reason: str) -> bool:
        if not planned:
            untried.append([*given, True])
        given.append(planned.pop(0) if planned else False)
        return given[-1]

    while untried:
        planned, given, new = untried.pop(), [], state.copy(maybe)
        change(new, *arguments)
        new.settle()
        yield new
