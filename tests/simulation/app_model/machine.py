"""Chooses the commands of random histories."""

import random
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

from tests.simulation.app_model.history import History, shrunk
from tests.simulation.app_model.owner import READS
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import CRASH, ERRORS, EXTRAS, JOBS, SERVICES, SILENT

STEPS = 50
MOST_STATES = 40
"""If timing has left more of the oracle's states open, the app comes to rest first."""
_IMAGES = ("good", "good", CRASH)
_VALUES = ("good", "good", "good", CRASH, f"{CRASH}.web", f"{CRASH}.worker", ERRORS)
_CANARIES = (None, None, "skip", "skip", "hold", "preview")
_WAYS = (*_CANARIES, "later", "later")
_VARIABLES = ("DB", "DB", "QUEUE")
_REPLICAS = (1, 2, 3)
_PAUSES = (0, 0, 1, 3, 7, 12)
_ANY = (*SERVICES, *SERVICES, *JOBS, "cache")
_SOMETIMES = (None, None, 1)


def _row(weight: int, command: str, /, **choices) -> list[tuple[str, dict]]:
    """Return a command with the choices for each argument; None leaves one out."""
    return [(command, choices)] * weight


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
    *_row(4, "update", service=(None, None, *SERVICES), image=(*_IMAGES, ERRORS)),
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
    *_row(2, "read", what=(*READS, "stack_services", "stack_services", "dry_run")),
)
_FREE_COMMANDS = (
    *(row for row in _COMMANDS if row[0] != SILENT),
    *_row(2, "deploy", cache=_IMAGES, web=(None, "good"), canary=_CANARIES),
    *_row(1, "deploy", seed=_IMAGES),
    *_row(2, "deploy", drop=EXTRAS, prune=(None, 1, 1), web=(None, *_IMAGES), canary=_CANARIES),
    *_row(2, "deploy", rename=[1], prune=(None, 1, 1), web=(None, *_IMAGES), canary=_CANARIES),
    *_row(3, "stack_deploy", web=(None, *_IMAGES), worker=(None, *_IMAGES), prune=_SOMETIMES),
    *_row(1, "stack_deploy", cache=(None, "good"), rename=_SOMETIMES, prune=(None, 1)),
    *_row(2, "docker_update", service=_ANY, image=_IMAGES),
    *_row(2, "docker_env", service=_ANY),
    *_row(1, "docker_rm", service=_ANY),
    *_row(3, "rollback"),
)
"""The oracle lacks these."""
_BY_SHAPE = {
    "sleeps=1": (*_row(10, "idle"), *_row(3, "visit")),
    "job=1": _row(5, "deploy", migrate=_IMAGES, web=(None, "good"), canary=_CANARIES),
    "cron=1": (*_row(4, "deploy", report=_IMAGES, web=(None, "good")), *_row(4, "idle")),
}
_SHAPES = {"depends": (None, 1), "pauses": _SOMETIMES}
_FREE_SHAPES = _SHAPES | {"free": [1], "sleeps": _SOMETIMES, "job": _SOMETIMES}
KINDS = {
    "oracle": _SHAPES,
    "free": _FREE_SHAPES | {"cron": _SOMETIMES},
    "twin": _FREE_SHAPES | {"twin": [1]},
}
"""A twin has no cron job, because the time of its runs would differ."""
MIX = ("oracle", "free", "oracle", "free", "oracle", "twin")


def explore(seed: int, counts: Counter[str], kind: str = "") -> None:
    """Run a random history of one of the `KINDS`, and add its commands to `counts`."""
    try:
        with closing(History()) as history:
            for line in _lines(random.Random(seed), kind or MIX[seed % len(MIX)], history):
                history.run(line)
                counts[line.split()[0]] += 1
    except Difference as difference:
        raise shrunk(difference) from None


def _lines(rng: random.Random, kind: str, history: History) -> Iterator[str]:
    """Half of the histories lack some commands, so that the others meet more often."""
    yield (first := _line(rng, "create", KINDS[kind]))
    commands = [*(_COMMANDS if kind == "oracle" else _FREE_COMMANDS)]
    commands += (row for word in first.split() for row in _BY_SHAPE.get(word, ()))
    share = rng.choice((1, 0.5))
    kept = {name: rng.random() < share for name, _ in commands} | {"deploy": True}
    commands = [row for row in commands if kept[row[0]]]
    timing = {"then": (*_PAUSES, *[None] * rng.choice((3, 6, 30))), "leaves": _SOMETIMES}
    if kind == "twin":
        # A dependency that crashes while no manager leads is never seen to have started.
        gaps = (0,) if "depends=1" in first else (0, 0, 3, 10)
        timing = {"leader": (None, 0, 1, 2, 3, 5, 7, 9, 12), "gap": gaps}
    while len(history.lines) < STEPS:
        command, choices = rng.choice(commands)
        if len(history.owner.model.states) > MOST_STATES and "then=" in history.lines[-1]:
            yield "wait"
        if command != SILENT:
            yield _line(rng, command, choices | timing)
            if command.endswith("deploy") and rng.random() < 0.1:
                yield " ".join((command, *re.findall(r"prune=1", history.lines[-1])))
        elif _will_be_checked(history):
            yield f"deploy web={SILENT} worker=good canary=skip leaves=1"
            if rng.choice(choices["crashes"]):
                yield f"deploy web={CRASH} canary=skip"
            yield "rollback"
    yield "wait"


def _will_be_checked(history: History) -> bool:
    """Whether nothing can prevent a response check. An unchecked release counts as working."""
    may_fail = any(CRASH in value for value in history.owner.stored.values())
    return not (may_fail or any(state.pushed for state in history.owner.model.states))


def _line(rng: random.Random, command: str, choices: dict) -> str:
    given = {name: rng.choice(values) for name, values in choices.items()}
    return " ".join((command, *(f"{k}={v}" for k, v in given.items() if v is not None)))
