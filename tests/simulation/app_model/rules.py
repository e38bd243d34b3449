"""What each command does according to the seven rules of `docs/concepts/releases.md`.

This module, `state` and `specs` are the oracle, and import no product code.
"""

from collections.abc import Iterator, Mapping

from tests.simulation.app_model.specs import CRASH, REACHES, SERVICES, Spec
from tests.simulation.app_model.state import HOLDS, UNWRITTEN, Release, State


class App(State):
    """A command changes the state at once, or sets `is_refused`."""

    def pending(self, name: str) -> tuple[set[str], bool] | None:
        """Return the services that lack a stored value, and whether it has failed."""
        lacking = {
            s for s in REACHES[name] if getattr(self.specs[s], name) != self.stored[name]
        }
        return None if self._is_half_way() else (lacking, bool(lacking) and name in self.failed)

    def is_partly_updated(self) -> bool | None:
        """Rule 7."""
        if self.steps or self._is_half_way() or self._may_be_mix():
            return None
        return self.is_mix or self._has_mixed_values()

    def _is_half_way(self) -> bool:
        """Whether an update is paused or stopped, so that old tasks may be left."""
        return set(self.health.values()) != {"good"}

    # Commands that change the release

    def deploy(self, images: Mapping[str, str], replicas: int, canary: str) -> None:
        specs = {s: self._with_pending(s)._replace(image=images[s]) for s in SERVICES}
        if replicas:
            specs = {s: spec._replace(replicas=replicas) for s, spec in specs.items()}
        if self._begin("deploy", specs, canary):
            self._want(specs)
        elif self.is_achieved or self.maybe():  # or an earlier deploy ends last
            self.attempt = "refused"

    def push(self, release: Release) -> None:
        self.tried = () if self.from_git else self.tried
        self.pushed, self.from_git = release, ()

    def events(self) -> Iterator[tuple]:
        """The newest commit is deployed once, but waits for a start and for a hold's end."""
        yield from super().events()
        if self.pushed and not self.stopped and self.canary not in HOLDS:
            yield (App._deploy_commit,)

    def _deploy_commit(self) -> None:
        release, self.pushed = self.pushed, ()
        if release != self.tried:  # otherwise the commit does not touch the app
            self.deploy(dict(zip(SERVICES, release, strict=True)), 0, "auto")
            self.from_git = self.tried = release

    def edit(self, service: str, image: str, canary: str) -> None:
        specs = {
            service: self._without_failed(service, self.specs[service])._replace(image=image)
        }
        needed = {}
        if self.shape.depends and service == "web":
            needed["worker"] = self._without_failed("worker", self.specs["worker"])
        if self._begin("edit", needed | specs, canary):
            self._want(specs)

    def rollback(self) -> None:
        """Rule 2."""
        if not self._is_after_failure():
            choices = [release for release in self.worked if release != self.release]
        elif (
            self.is_rollback
            and not self.is_achieved
            and (self.command == "rollback" or (self.verdict != "succeeded" and self.maybe()))
        ):
            choices = [self.wanted]
        else:
            choices = self.worked
        has_failed = self.is_rollback and not (self.is_achieved or self.steps)
        is_repeated = self.attempt == "answered" or (has_failed and self.maybe())
        if not choices or (is_repeated and self._is_idle(choices[-1])):
            self.is_refused = True
        else:
            self.rollback_to(choices[-1])

    def _is_after_failure(self) -> bool:
        return not self.is_achieved or bool(self.attempt) or self._has_failed_spec()

    def _is_idle(self, release: Release) -> bool:
        """Whether a rollback has nothing to do, not even to end a rollout or a stop."""
        if release != self.release or any(self._running(s) != self.specs[s] for s in SERVICES):
            return False
        is_open = self.steps or self.stopped or self.verdict == "failed" or self._is_half_way()
        return not (is_open or self._has_mixed_values()) or self.maybe()

    def _has_mixed_values(self) -> bool:
        worker, web = self.specs.values()
        return (worker.DB, worker.key) != (web.DB, web.key)

    def _has_failed_spec(self) -> bool:
        return any(
            spec.task != self.accepted[s].task
            and ((self.health[s] == "broken" and s not in self.steps) or self.maybe())
            for s, spec in self.specs.items()
        )

    def rollback_to(self, release: Release) -> None:
        specs = {
            service: self._running(service)._replace(image=image)
            for service, image in zip(SERVICES, release, strict=True)
        }
        attempt = "answered" if self._is_after_failure() and self._is_idle(release) else ""
        is_calm = not self._is_after_failure() and specs == self.specs
        self._begin("rollback", specs, "skip")
        behind = frozenset() if release in self.worked else self.asked.get(release)
        if behind is None:  # no command has asked for this release
            behind = frozenset(service for service in SERVICES if self.maybe())
        is_known = release in (self.release, self.wanted)
        self._want(specs)
        self.asked[release], self.attempt = behind, attempt
        self.is_achieved = is_calm and self.maybe()  # it may only start what was stopped
        self.is_rollback = not is_known or self.maybe()  # or it adds no version

    def docker_update(self, service: str, spec: Spec) -> None:
        earlier, is_open = self.wanted, not self.is_achieved
        if self.is_mix and self.maybe():  # the update may be rolled back to this mix
            self.asked[self.release] = self._behind()
        self._want({service: spec})
        if is_open and self.maybe():  # two quick updates are one release
            self.asked.pop(earlier, None)
        self._override(service, spec, is_known=spec.has(CRASH, service))

    def docker_rollback(self, service: str, spec: Spec) -> None:
        """Taking back one service of an unsuccessful change may leave a mix."""
        if spec == self.specs[service]._replace(replicas=spec.replicas) and self.maybe():
            self.docker_scale(service, spec.replicas)
            return
        is_new = spec.image != self.specs[service].image
        is_calm = self.is_achieved and self.verdict == "succeeded" and not self.attempt
        if (is_new and is_calm) or self.maybe():
            self._want({service: spec} if is_new else {})
        else:
            self.stays_failed = not self.is_achieved and self.maybe()
        self._override(service, spec, is_known=True)
        self.reverted |= {service}
        self.health[service] = "trial"

    def _override(self, service: str, spec: Spec, *, is_known: bool) -> None:
        """A step may go on if it has nothing to revert. Any change ends a canary."""
        if (step := self.steps.get(service)) and step.phase != "done":
            keeps = is_known and step.phase == "waiting" and not self._is_unwritten(service)
            is_harmless = keeps or (step.spec.task == spec.task and step.phase != "canary")
            if not (is_harmless and self.maybe()):
                self._interrupt(service)
        self._write(service, spec)
        self.start(service)

    # Commands that change settings: rule 3

    def store(self, values: Mapping[str, str]) -> None:
        is_same = values.items() <= self.stored.items()
        self.stored |= values
        self.retried -= set() if is_same else set(values)
        if not (is_same and self.has_failure and self.maybe()):  # that verdict comes later
            self.failed -= set(values)

    def configure(self, values: Mapping[str, str], canary: str) -> None:
        """Set values and roll them out. Without any, this is `env apply`."""
        if self.command != "settings" and any(map(self._is_unwritten, self.steps)):
            self.is_refused = True
            return
        if self.is_mix:
            self.asked[self.release] = self._behind()
        before = dict(self.stored), self.failed
        self.store(values or self.stored)
        specs = {service: self._with_pending(service) for service in SERVICES}
        if "domain" in values:
            coming = {s: self.steps[s].spec for s in self.steps if self._phase(s) in UNWRITTEN}
            specs = {
                s: self._without_failed(s, spec) for s, spec in (self.specs | coming).items()
            }
        specs = {
            service: spec
            for service, spec in specs.items()
            if spec != self.specs[service]
            or self._is_retried(service, values or self.stored)
            or ((self.health[service] == "trial" or service in self.steps) and self.maybe())
        }
        if (specs or canary in HOLDS) and not self._begin("settings", specs, canary):
            self.stored, self.failed = before
        elif specs and self.stored == before[0]:
            self.retried |= before[1] - self.failed

    def _is_retried(self, service: str, values: Mapping[str, str]) -> bool:
        names = [name for name in values if service in REACHES[name] and name != "domain"]
        is_lacking = any(getattr(self.accepted[service], n) != values[n] for n in names)
        return is_lacking and self.health[service] == "broken"

    def _running(self, service: str) -> Spec:
        """Return a service's spec without the values that have not worked yet."""
        spec = self.specs[service]
        values = self.accepted[service].values()
        return spec._replace(**values | {"domain": self.stored["domain"] * (service == "web")})

    def _with_pending(self, service: str) -> Spec:
        names = [
            name for name in REACHES if service in REACHES[name] and name not in self.failed
        ]
        return self._running(service)._replace(**{name: self.stored[name] for name in names})

    def _without_failed(self, service: str, spec: Spec) -> Spec:
        running = self._running(service).values()
        return spec._replace(**{name: running[name] for name in (*self.failed, "domain")})

    # Commands that change the scale: rule 1

    def scale(self, service: str, replicas: int) -> None:
        for specs in (self.specs, self.last_good):
            specs[service] = specs[service]._replace(replicas=replicas)
        if step := self.steps.get(service):
            self.steps[service] = step._replace(spec=step.spec._replace(replicas=replicas))

    def docker_scale(self, service: str, replicas: int) -> None:
        self.scale(service, replicas)
        self.start(service)

    def stop(self, service: str) -> None:
        if service not in self.stopped and self.steps:
            if self.from_git:
                self.push(self.from_git)
            self._end("failed")
        self.stopped |= {service}

    def restart(self, service: str) -> None:
        self.disturb_judge()
        if service in self.steps and self.steps[service].phase == "canary":
            self._interrupt(service)
        self.stopped -= {service}
        self.health[service] = "trial"

    # Canaries

    def disturb_judge(self) -> None:
        """After a restart or under a new leader, the update may end before it is judged."""
        if (step := self.steps.get("web")) and step.is_judged and self.maybe():
            self.steps["web"] = step._replace(is_judged=False)

    def promote(self) -> None:
        if self._phase("web") == "canary":
            self._enter("web", "promoted")
        self.is_refused = None

    def abort(self) -> None:
        if self._phase("web") in ("canary", "promoted"):
            self._reject_canary()
        elif self._phase("web") == "written" and self.canary != "skip" and self.maybe():
            if self.maybe():
                self._fail_update("web")
            else:  # a moment later
                self.steps["web"] = self.steps["web"]._replace(is_judged=True)
                self.health["web"] = "trial"
        self.is_refused = None
