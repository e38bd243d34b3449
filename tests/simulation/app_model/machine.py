"""Lets Hypothesis choose the commands of histories."""

from collections import Counter

import hypothesis
from hypothesis import HealthCheck, Phase, Verbosity
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)
from hypothesis.strategies import booleans, sampled_from

from tests.simulation.app_model.history import History, shrunk
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import CRASH, ERRORS, SERVICES, SILENT

HISTORIES, STEPS = 8, 40
MOST_STATES = 1000
"""A history ends early if timing has left so much open: its next steps would take minutes."""
_IMAGES = ("good", "good", CRASH)
_VALUES = ("good", "good", "good", CRASH, f"{CRASH}.web", f"{CRASH}.worker", ERRORS)
_CANARIES = (None, None, "skip", "skip", "hold", "preview")
_WAYS = (*_CANARIES, "later", "later")
_VARIABLES = ("DB", "DB", "QUEUE")
_REPLICAS = (1, 2, 3)


def _command(command: str, /, **choices):
    """Return a rule that runs a command with any of these arguments; None leaves one out."""
    choices = {**choices, "then": (None, None, None, 0, 0, 1, 3, 7, 12), "leaves": (1, None, 1)}

    def run(self, **given) -> None:
        if not self.is_filler(command, given):
            self.run(command, given)

    run.__name__ = command
    return rule(**{name: sampled_from(values) for name, values in choices.items()})(run)


class Commands(RuleBasedStateMachine):
    """Deploys and rollbacks have several rules, so that most histories have some."""

    def __init__(self, counts: Counter[str]) -> None:
        super().__init__()
        self._counts, self._history = counts, History()
        self._drawn: list[object] = []

    @initialize(depends=sampled_from((None, 1)), pauses=sampled_from((None, None, 1)))
    def create(self, **shape) -> None:
        self.run("create", shape)

    good_deploy = _command("deploy", web=["good"], worker=("good", None), canary=(None, "skip"))
    held_deploy = _command(
        "deploy", web=["good"], worker=("good", None), canary=("hold", "preview")
    )
    any_deploy = _command(
        "deploy",
        web=(None, *_IMAGES, ERRORS),
        worker=(None, *_IMAGES),
        replicas=(None, None, 1, 2),
        canary=_CANARIES,
    )
    bad_deploy = _command("deploy", web=(CRASH, ERRORS), worker=_IMAGES, canary=(None, "skip"))
    good_push = _command("push", web=["good"], worker=("good", None))
    unrelated_push = _command("push")
    any_push = _command("push", web=(None, *_IMAGES, ERRORS), worker=(None, *_IMAGES))
    edit = _command("edit", service=SERVICES, image=_IMAGES, canary=_CANARIES)
    rollback = _command("rollback")
    another_rollback = _command("rollback")
    rollback_to = _command("rollback_to", back=(1, 0, 2, 3, 6, 30))
    promote = _command("promote")
    abort = _command("abort")
    env_set = _command("env_set", name=_VARIABLES, value=(*_VALUES, "same"), canary=_WAYS)
    env_unset = _command("env_unset", name=_VARIABLES, canary=_WAYS)
    env_apply = _command("env_apply", canary=_CANARIES)
    secret_set = _command("secret_set", value=_VALUES, canary=_WAYS)
    domain = _command("domain")
    scale = _command("scale", service=SERVICES, replicas=_REPLICAS)
    dashboard_scale = _command("dashboard_scale", service=SERVICES, replicas=_REPLICAS)
    stop = _command("stop", service=(None, *SERVICES))
    start = _command("start", service=(None, *SERVICES))
    restart = _command("restart", service=(None, *SERVICES))
    docker_update = _command("docker_update", service=SERVICES, image=_IMAGES)
    docker_scale = _command("docker_scale", service=SERVICES, replicas=_REPLICAS)
    docker_rollback = _command("docker_rollback", service=SERVICES)
    change_leader = _command("change_leader", gap=(0, 3, 10))

    @rule(crashes=booleans())
    def silent_deploy(self, crashes: bool) -> None:
        """An unchecked release counts as working, so let nothing prevent the check."""
        states = self._history.owner.model.states
        may_fail = any(CRASH in value for value in states[0].stored.values())
        if not (self.is_filler(SILENT, crashes) or may_fail or any(s.pushed for s in states)):
            self.run("deploy", {"web": SILENT, "worker": "good", "canary": "skip", "leaves": 1})
            if crashes:
                self.run("deploy", {"web": CRASH, "canary": "skip"})
            self.run("rollback", {})

    def is_filler(self, *step: object) -> bool:
        """Whether it is the third equal step: Hypothesis pads examples with its simplest."""
        self._drawn.append(step)
        return self._drawn[-3:] == [step] * 3

    def run(self, command: str, given: dict) -> None:
        words = (f"{name}={value}" for name, value in given.items() if value is not None)
        line = " ".join((command, *words))
        if self._history.lines and len(self._history.owner.model.states) > MOST_STATES:
            return
        self._history.run(line)
        self._counts[command] += 1

    def teardown(self) -> None:
        self._history.close()


def explore(seed: int, counts: Counter[str]) -> None:
    """Run random histories, and add their commands to `counts`."""
    settings = hypothesis.settings(
        max_examples=HISTORIES,
        stateful_step_count=STEPS,
        phases=[Phase.generate],
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        verbosity=Verbosity.quiet,
    )
    try:
        run_state_machine_as_test(
            hypothesis.seed(seed)(lambda: Commands(counts)), settings=settings
        )
    except Difference as difference:
        raise shrunk(difference) from None
