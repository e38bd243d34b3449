"""Chooses the commands of random histories."""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

from tests.simulation.app_model.history import History, shrunk
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import CRASH, ERRORS, SERVICES, SILENT

STEPS = 50
MOST_STATES = 40
"""If timing has left more of the oracle's states open, the app comes to rest first."""
_IMAGES = ("good", "good", CRASH)
_VALUES = ("good", "good", "good", CRASH, f"{CRASH}.web", f"{CRASH}.worker", ERRORS)
_CANARIES = (None, None, "skip", "skip", "hold", "preview")
_WAYS = (*_CANARIES, "later", "later")
_VARIABLES = ("DB", "DB", "QUEUE")
_REPLICAS = (1, 2, 3)
_TIMING = {"then": (None, None, None, 0, 0, 1, 3, 7, 12), "leaves": (1, None, 1)}


def _row(weight: int, command: str, /, **choices) -> list[tuple[str, dict]]:
    """Return a command with the choices for each argument; None leaves one out."""
    return [(command, choices | _TIMING)] * weight


_COMMANDS = (
    *_row(2, "deploy", web=["good"], worker=("good", None), canary=(None, "skip")),
    *_row(2, "deploy", web=["good"], worker=("good", None), canary=("hold", "preview")),
    *_row(
        2,
        "deploy",
        web=(None, *_IMAGES, ERRORS),
        worker=(None, *_IMAGES),
        replicas=(None, None, 1, 2),
        canary=_CANARIES,
    ),
    *_row(2, "deploy", web=(CRASH, ERRORS), worker=_IMAGES, canary=(None, "skip")),
    *_row(1, SILENT, crashes=(None, 1)),
    *_row(1, "push", web=["good"], worker=("good", None)),
    *_row(1, "push"),
    *_row(1, "push", web=(None, *_IMAGES, ERRORS), worker=(None, *_IMAGES)),
    *_row(2, "edit", service=SERVICES, image=_IMAGES, canary=_CANARIES),
    *_row(5, "rollback"),
    *_row(2, "rollback_to", back=(1, 0, 2, 3, 6, 30)),
    *_row(2, "promote"),
    *_row(2, "abort"),
    *_row(3, "env_set", name=_VARIABLES, value=(*_VALUES, "same"), canary=_WAYS),
    *_row(1, "env_unset", name=_VARIABLES, canary=_WAYS),
    *_row(2, "env_apply", canary=_CANARIES),
    *_row(2, "secret_set", value=_VALUES, canary=_WAYS),
    *_row(1, "domain"),
    *_row(2, "scale", service=SERVICES, replicas=_REPLICAS),
    *_row(1, "dashboard_scale", service=SERVICES, replicas=_REPLICAS),
    *_row(1, "stop", service=(None, *SERVICES)),
    *_row(2, "start", service=(None, *SERVICES)),
    *_row(1, "restart", service=(None, *SERVICES)),
    *_row(3, "docker_update", service=SERVICES, image=_IMAGES),
    *_row(1, "docker_scale", service=SERVICES, replicas=_REPLICAS),
    *_row(2, "docker_rollback", service=SERVICES),
    *_row(2, "change_leader", gap=(0, 3, 10)),
)
_SHAPES = {"depends": (None, 1), "pauses": (None, None, 1)}


def explore(seed: int, counts: Counter[str]) -> None:
    """Run a random history, and add its commands to `counts`."""
    try:
        with closing(History()) as history:
            for line in _lines(random.Random(seed), history):
                history.run(line)
                counts[line.split()[0]] += 1
    except Difference as difference:
        raise shrunk(difference) from None


def _lines(rng: random.Random, history: History) -> Iterator[str]:
    """Half of the histories lack some commands, so that the others meet more often."""
    yield _line(rng, "create", _SHAPES)
    share = rng.choice((1, 0.5))
    kept = {name: rng.random() < share for name, _ in _COMMANDS} | {"deploy": True}
    commands = [row for row in _COMMANDS if kept[row[0]]]
    while len(history.lines) < STEPS:
        command, choices = rng.choice(commands)
        if len(history.owner.model.states) > MOST_STATES and "then=" in history.lines[-1]:
            yield "wait"
        if command != SILENT:
            yield _line(rng, command, choices)
        elif _will_be_checked(history):
            yield f"deploy web={SILENT} worker=good canary=skip leaves=1"
            if rng.choice(choices["crashes"]):
                yield f"deploy web={CRASH} canary=skip"
            yield "rollback"
    yield "wait"


def _will_be_checked(history: History) -> bool:
    """Whether nothing can prevent a response check. An unchecked release counts as working."""
    states = history.owner.model.states
    may_fail = any(CRASH in value for value in states[0].stored.values())
    return not (may_fail or any(state.pushed for state in states))


def _line(rng: random.Random, command: str, choices: dict) -> str:
    given = {name: rng.choice(values) for name, values in choices.items()}
    return " ".join((command, *(f"{k}={v}" for k, v in given.items() if v is not None)))
