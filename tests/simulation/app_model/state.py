"""The model's state, and the `events` that may follow without a command, in any order."""

from collections.abc import Callable, Iterator, Mapping
from copy import copy
from typing import NamedTuple, Self

from tests.simulation.app_model.specs import (
    CRASH,
    ERRORS,
    SERVICES,
    SILENT,
    Shape,
    Spec,
)

KEPT_RELEASES = 10
UNWRITTEN = ("waiting", "canary", "promoted")
HOLDS = ("hold", "preview")

Release = tuple[str, ...]
"""The image of each service."""


class Step(NamedTuple):
    """A service's part of a rollout.

    Its phases are `waiting`, `canary`, `promoted`, `written`, `undoing` and `done`.
    """

    spec: Spec
    phase: str = "waiting"
    is_ahead: bool = False  # of the promotion
    is_judged: bool = False  # its errors are noticed only during the update
    is_kept: bool = False  # the service had the spec already


class State:
    """One possible state of the app."""

    __slots__ = ("__dict__", "maybe")

    def __init__(self, shape: Shape, first: Spec) -> None:
        self.shape = shape
        self.specs = dict.fromkeys(SERVICES, first)
        self.last_good = dict(self.specs)
        self.accepted = dict(self.specs)  # also what was deployed to a stopped service
        self.untried = dict.fromkeys(SERVICES, ())  # the specs that a stopped service accepted
        self.health = dict.fromkeys(SERVICES, "good")  # or `trial`, or `broken`
        self.reverted = frozenset[str]()  # Swarm does not roll back a rollback
        self.stopped = frozenset[str]()

        self.stored = first.values()
        self.failed = frozenset[str]()
        self.retried = frozenset[str]()  # failed values that the rollout tries again

        self.wanted: Release = self.release
        self.worked: tuple[Release, ...] = (self.release,)
        self.is_achieved = True  # the last command that asked for a release has succeeded
        self.covered = frozenset(SERVICES)  # by that command
        self.asked: dict[Release, frozenset[str]] = {}  # with the services that it left behind
        self.overtaken: Release = ()  # was on trial when a command changed the other service
        self.is_rollback = False
        self.stays_failed = False  # even if `docker service rollback` brings it back
        self.attempt = ""  # a `refused` deploy, or a failure that a rollback has `answered`

        self.pushed: Release = ()  # the newest commit, until its deploy begins
        self.from_git: Release = ()  # and then until its rollout ends
        self.tried: Release = ()  # the last commit that has a result, or is getting one

        self.steps: dict[str, Step] = {}
        self.target: Release = ()  # of the rollout
        self.command = self.canary = ""
        self.judges_release = False  # also a change of settings that has taken over a deploy
        self.has_failure = False
        self.verdict = "succeeded"
        self.is_refused: bool | None = False

    def copy(self, maybe: Callable[[], bool]) -> Self:
        """Return a copy, in which `maybe` chooses where the rules allow two results."""
        new = object.__new__(type(self))
        new.__dict__ = {k: copy(v) if type(v) is dict else v for k, v in vars(self).items()}
        new.maybe = maybe
        return new

    def identity(self) -> tuple[object, ...]:
        return tuple(
            [frozenset(v.items()) if type(v) is dict else v for v in vars(self).values()]
        )

    def forget(self, kept: set[Release]) -> None:
        """Drop what no command can refer to any more, so that fewer states differ."""
        needed = {self.release, self.wanted, *kept}.difference(self.worked)
        self.asked = {release: self.asked[release] for release in needed & self.asked.keys()}

    @property
    def release(self) -> Release:
        return tuple(spec.image for spec in self.specs.values())

    @property
    def is_mix(self) -> bool:
        return bool(self._behind())

    def _behind(self) -> frozenset[str]:
        """Return the services that a release has not reached, while it has reached others."""
        if self.release in self.worked:
            return frozenset()
        if self.release in self.asked:
            return self.asked[self.release]
        return self._unreached()

    def _may_be_mix(self) -> bool:
        """Whether half of a release happens to equal an older one, if with other values."""
        return self.release in self.worked[:-1] and len(self._unreached()) == 1

    def _unreached(self) -> frozenset[str]:
        return frozenset(
            s
            for s, image in zip(SERVICES, self.wanted, strict=True)
            if self.specs[s].image != image
        )

    def _want(self, specs: Mapping[str, Spec]) -> None:
        behind = self._unreached() if self._may_be_mix() and self.maybe() else self._behind()
        behind, self.covered = behind - set(specs), frozenset(specs)
        on_trial = {s for s in SERVICES if self.last_good[s].image != self.specs[s].image}
        changed = {s for s, spec in specs.items() if spec.image != self.specs[s].image}
        if self.release == self.wanted and on_trial and on_trial.isdisjoint(changed):
            self.overtaken = self.wanted
        self.wanted = tuple(spec.image for spec in (self.specs | specs).values())
        self.asked = self.asked | {self.wanted: behind}
        self.is_achieved = self.is_rollback = self.stays_failed = False
        self.attempt = ""

    def _blame_values(self, service: str, spec: Spec) -> None:
        good = self.last_good[service]
        if spec.image == good.image:
            new = spec.values().items() - good.values().items()
            self.failed |= {name for name, _ in new & self.stored.items()} - {"domain"}

    def start(self, service: str) -> None:
        if service in self.stopped:
            self.stopped -= {service}
            self.health[service] = "trial"

    def _gets_canary(self, spec: Spec) -> bool:
        old = self.specs["web"]
        if spec.task == old.task or "web" in self.stopped or (old.domain and not spec.domain):
            return False
        return self.health["web"] == "good" or self.maybe()

    def _reject_canary(self) -> None:
        self._blame_values("web", self.steps["web"].spec)
        self._fail_step("web")

    def _judge_late(self) -> None:
        self.steps["web"] = self.steps["web"]._replace(phase="promoted", is_judged=True)

    # What happens without a command

    def events(self) -> Iterator[tuple]:
        for service, spec in self.specs.items():
            yield from self._events_of(service, spec)
        if self._phase("web") == "canary":
            spec = self.steps["web"].spec
            if self.shape.depends and self.has_failure:
                yield State._enter, "web", "done"
            if self.canary != "preview" and (spec.has(CRASH, "web") or spec.has(ERRORS, "web")):
                yield (State._reject_canary,)
                if self.canary == "auto" and not spec.has(CRASH, "web"):
                    yield (State._judge_late,)
            elif self.canary == "auto":
                yield State._enter, "web", "promoted"
        if self.steps and all(step.phase == "done" for step in self.steps.values()):
            yield State._end, "failed" if self.has_failure else "succeeded"
        is_proven = all(self.last_good[s].image == self.specs[s].image for s in SERVICES)
        if (
            is_proven
            and self.release == self.wanted
            and not (
                self.is_achieved or self.is_mix or self.stays_failed or self._awaits_verdict()
            )
        ):
            yield (State._achieve,)

    def _awaits_verdict(self) -> bool:
        is_wanted = all(step.spec.image in self.wanted for step in self.steps.values())
        return is_wanted and self.judges_release

    def _events_of(self, service: str, spec: Spec) -> Iterator[tuple]:
        phase, is_stopped = self._phase(service), service in self.stopped
        if self.health[service] == "trial" and not is_stopped:
            is_bad = spec.has(CRASH, service) or (
                phase == "written" and self.steps[service].is_judged
            )
            yield State._fail_update if is_bad else State._prove, service
        elif phase == "written":
            is_broken = self.health[service] == "broken" and not is_stopped
            yield (State._fail_step, service) if is_broken else (State._enter, service, "done")
        is_new = self.health[service] == "good" and spec != self.last_good[service]
        if is_new and not (is_stopped or self._is_unpromoted(service)):
            yield State._prove, service
        good = self.last_good[service]
        if is_stopped and spec.task == good.task and spec != good:
            yield State._prove, service
        if phase == "undoing":
            yield (State._undo_dependency,)
        if phase in ("waiting", "promoted") and self._has_turn(service):
            yield State._take_turn, service

    def _begin(self, command: str, specs: Mapping[str, Spec], canary: str) -> bool:
        if canary in HOLDS and not ("web" in specs and self._gets_canary(specs["web"])):
            self.is_refused = True
            return False
        is_repeated = specs == {service: step.spec for service, step in self.steps.items()}
        follows = (canary, "auto") if command == "rollback" else (canary,)
        if is_repeated and self.canary in follows and self.maybe():
            return True  # it follows the running rollout
        self._cut_short()
        if self.from_git and not (command in ("settings", "deploy") and self.maybe()):
            self.from_git = ()
        self.steps = {service: Step(spec) for service, spec in specs.items()}
        self.target = tuple(spec.image for spec in (self.specs | specs).values())
        self.judges_release = command != "settings" or (self.judges_release and self.maybe())
        self.command, self.canary = command, canary
        self.has_failure, self.verdict = False, "running"
        return True

    def _cut_short(self) -> None:
        """Without a rollout's success, the failure that it was to settle may still count."""
        if (self.command, self.attempt) == ("rollback", "answered") and self.maybe():
            self.attempt = "refused"
        if self.retried and self.maybe():
            self.failed |= self.retried
        self.retried = frozenset()

    def _has_turn(self, service: str) -> bool:
        if self.shape.depends:
            return service == "worker" or self._phase("worker") != "waiting"
        return service == "web" or not (self._is_holding() and self._is_unwritten(service))

    def _is_holding(self) -> bool:
        return self.canary in HOLDS and self._phase("web") in ("waiting", "canary")

    def _take_turn(self, service: str) -> None:
        spec, phase, _, is_judged, _ = self.steps[service]
        is_changed = spec != self.specs[service]
        if self.shape.depends and self.has_failure and is_changed and self.maybe():
            self._enter(service, "done")
            return
        if (
            (service, phase) == ("web", "waiting")
            and self.canary != "skip"
            and self._gets_canary(spec)
        ):
            self._enter(service, "canary")
            if self.canary == "preview" and spec.has(CRASH, service) and self.maybe():
                self.canary = "hold"  # it crashes before the leader has seen it run
            return
        if (service, phase) == ("web", "waiting") and self.canary in HOLDS:
            self._interrupt(service)  # its canary cannot start any more
            return
        if (
            service not in self.covered
            and spec.image != self.specs[service].image
            and self.maybe()
        ):
            self._want({service: spec})  # on top of a later `docker service update`
        self.steps[service] = Step(
            spec,
            "written",
            self._is_holding() and spec.task != self.specs[service].task,
            is_judged,
            not is_changed,
        )
        self._write(service, spec)
        if self.command in ("deploy", "rollback"):
            self.start(service)

    def _write(self, service: str, spec: Spec) -> None:
        good, replicas = self.last_good[service], self.specs[service].replicas
        if good.replicas != replicas and self.maybe():  # those of a superseded deploy may stay
            self.last_good[service] = good._replace(replicas=replicas)
        if spec.task == self.specs[service].task and spec.replicas != replicas and self.maybe():
            self.last_good[service] = good._replace(replicas=spec.replicas)  # a mere scale
        if spec != self.specs[service] or self.health[service] == "broken":
            self.specs[service], self.health[service] = spec, "trial"
            self.reverted -= {service}

    def _prove(self, service: str) -> None:
        if self.specs[service].has(SILENT, service):
            self.health[service] = "broken"
            return
        self.health[service] = "good"
        if not self._is_unpromoted(service):
            if (image := self.specs[service].image) != self.last_good[service].image:
                if image in self.overtaken and self.maybe():
                    self._note_worked(self.overtaken)
                self.overtaken = ()
            if self.specs[service].task != self.last_good[service].task:
                self.untried[service] = ()
            self.last_good[service] = self.accepted[service] = self.specs[service]

    def _is_unpromoted(self, service: str) -> bool:
        step = self.steps.get(service)
        is_ahead = step is not None and step.is_ahead and step.spec == self.specs[service]
        return is_ahead and (self._is_holding() or step.phase == "undoing")

    def _fail_update(self, service: str) -> None:
        """Rule 4."""
        self._blame_values(service, self.specs[service])
        stays = service == "worker" and self.shape.pauses
        if not stays or self.specs[service].image == self.last_good[service].image:
            self.accepted[service] = self.last_good[service]
        for other in SERVICES:  # its untried values have failed with this version
            for spec in (*reversed(self.untried[other]), self.last_good[other]):
                if self.accepted[other].task != spec.task and self.maybe():
                    self.accepted[other] = spec
        if (service == "worker" and self.shape.pauses) or (
            service in self.reverted and self.maybe()
        ):
            self.health[service] = "broken"
        else:
            self._restore(service, self.last_good[service])
        if self._phase(service) == "written":
            self._fail_step(service)
        elif self._phase(service) == "canary":
            self._interrupt(service)

    def _restore(self, service: str, spec: Spec) -> None:
        """A later change of only the other service may still make a whole release."""
        is_other_image = spec.image != self.specs[service].image
        self.specs[service], self.health[service] = spec, "trial"
        if is_other_image and service not in self.covered and self.maybe():
            self._want(self.specs)

    def _fail_step(self, service: str) -> None:
        is_just_promoted = self.canary in HOLDS and self._phase("web") == "promoted"
        is_awaited = service == "web" and (
            self._is_holding() or (is_just_promoted and self.maybe())
        )
        self.has_failure = True
        self._enter(service, "done")
        if is_awaited and (step := self.steps.get("worker")):
            self._enter("worker", "undoing" if step.is_ahead else "done")

    def _interrupt(self, service: str) -> None:
        """Another command ends a step. That may count as an abort of its values."""
        if self.maybe():
            self._blame_values(service, self.steps[service].spec)
        self._fail_step(service)

    def _undo_dependency(self) -> None:
        """Roll back what a failed hold has changed in production.

        A paused update may stay, and so may what `web` needs after a client has updated it.
        """
        spec = self.steps["worker"].spec
        is_needed = self.steps["web"].spec.task == self.specs["web"].task
        may_stay = is_needed or self.health["worker"] == "broken"
        if spec == self.specs["worker"] and (not may_stay or self.maybe()):
            if self.maybe():
                self._blame_values("worker", spec)
            self._restore("worker", self.last_good["worker"])
        self.steps["worker"] = Step(spec, "done")

    def _end(self, verdict: str) -> None:
        """Rule 6."""
        if verdict == "succeeded":
            self._succeed()
        else:
            self._cut_short()
            is_overtaken = self.target != self.wanted
            if self.command != "settings" and (
                self.maybe() if is_overtaken else self.is_achieved
            ):
                self.attempt = "refused"  # no newer release hides its failure
            if self.release == self.wanted and not self.is_achieved:
                if self.command == "rollback" and self.release in self.worked and self.maybe():
                    self._achieve()  # it needs no new proof
                    self.attempt = "refused" * self.maybe()
                self.stays_failed = self.maybe()  # only a value or another command failed it
        self.steps, self.target, self.verdict, self.retried = {}, (), verdict, frozenset()
        self.command = self.canary = ""
        self.has_failure = self.judges_release = False
        self.from_git = ()

    def _succeed(self) -> None:
        for service, step in self.steps.items():
            if service in self.stopped and (not step.is_kept or self.maybe()):
                self.accepted[service] = step.spec
                self.untried[service] = (*self.untried[service][-1:], step.spec)
        if self.command == "settings":
            self.stays_failed = self.stays_failed and self.maybe()
            if self.release in self.worked[:-1] and self.maybe():
                self._note_worked(self.release)  # a failure has left it, and it works again
            return
        specs = {service: step.spec for service, step in self.steps.items()}
        if specs.items() <= self.specs.items() and self.release != self.wanted and self.maybe():
            self._want(specs)  # it has outlasted a failed `docker service update`
        if self.target != self.wanted and not self.is_achieved and self.maybe():
            self._note_worked(self.target)  # before a later `docker service update`

    def _achieve(self) -> None:
        self._note_worked(self.wanted)
        self.is_achieved = True

    def _note_worked(self, release: Release) -> None:
        """Rule 5."""
        earlier = [other for other in self.worked if other != release]
        self.worked = (*earlier, release)[-KEPT_RELEASES:]

    def _is_unwritten(self, service: str) -> bool:
        return self.steps[service].spec != self.specs[service]

    def _phase(self, service: str) -> str:
        return self.steps[service].phase if service in self.steps else ""

    def _enter(self, service: str, phase: str) -> None:
        self.steps[service] = self.steps[service]._replace(phase=phase)
