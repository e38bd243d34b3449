"""Looks at the cluster after each step, and applies the invariants."""

import asyncio
from functools import partial
from types import FunctionType

from manager.orchestration.tasks.readiness import PAUSED, update_state
from manager.state.replicas import is_asleep
from manager.state.view import is_stopped
from shoal.model.api.apps.git_sources import BranchState
from shoal.model.git.sources import GitBranch
from shoal.model.states import TaskState
from tests.simulation.app_model import invariants
from tests.simulation.app_model.owner import APP_PATH, Owner
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import CRASH, CRON
from tests.simulation.app_model.witness import DOCKER, Command, Rest, Write, images_of

_BATCH_SECONDS = 2
_RESULTS = ("deployed", "partial", "failed")


def check(rule: FunctionType, *facts: object) -> None:
    if broken := list(rule(*facts)):
        raise Difference("\n  ".join((rule.__name__.replace("_", " "), *broken)))


class Inspector:
    """Raises `Difference` for a broken invariant."""

    def __init__(self, owner: Owner) -> None:
        self._owner, self._seen, self._cluster = owner, owner.witness, owner.cluster
        self._broken: Difference | None = None
        self._seen.on_write = self._on_write
        owner.on_plan = partial(
            check, invariants.a_deploy_warns_before_it_undoes_an_edit, self._seen
        )

    async def after_step(self) -> None:
        """Writes of docker within two seconds are one version, which has no result before."""
        history = await self._owner.get(f"{APP_PATH}/history")
        age = asyncio.get_running_loop().time() - self._seen.docker_at
        if history[-1]["Source"] == "docker" and age < _BATCH_SECONDS:
            history[-1]["State"] = "unfinished"
        self._check_step(history)

    async def at_rest(self) -> Rest:
        seen, now = self._seen, await self._look()
        self._check_step(now.history)
        if seen.fresh:
            seen.fresh[-1].exit = self._exit_status(seen.fresh[-1], now)
        if seen.rest is not None:
            for rule in invariants.AT_REST:
                check(rule, seen, now)
        seen.note_rest(now)
        return now

    def outcome(self) -> dict:
        """Return what a user would compare between two runs of the same commands.

        How many tasks an update replaces before it pauses depends on the time of the crash.
        """
        now, last = self._seen.rest, self._seen.previous
        notices = (event.get("Notice", "") for event in (last.output if last else ()))
        paused = {
            key for key, one in self._cluster.services().items() if update_state(one) in PAUSED
        }
        return {
            "exit status": last and last.exit,
            "undone edits": [text.partition(" by ")[0] for text in notices if "undoes" in text],
            "specs": now.specs,
            "stopped services": now.stopped,
            "failed values": now.failed_settings,
            "verdict": now.verdict,
            "services behind": set(now.status.get("Behind", ())) - paused,
            **{f"version {e['Version']}": (e["State"], images_of(e)) for e in now.history},
            "newest version": now.history[-1]["Version"],
        }

    def _on_write(self, write: Write) -> None:
        """Keep the difference for later, because the store's listeners must not raise."""
        try:
            for rule in invariants.AT_WRITES:
                check(rule, self._seen, write)
        except Difference as difference:
            self._broken = self._broken or Difference(f"{difference}\n  {write}")

    def _check_step(self, history: list[dict]) -> None:
        if self._broken:
            raise self._broken
        check(invariants.versions_with_a_result_never_change, self._seen, history)
        for entry in history:
            if entry["State"] in _RESULTS:
                self._seen.versions.setdefault(entry["Version"], entry)

    def _exit_status(self, command: Command, now: Rest) -> int | None:
        """The docker CLI follows the tasks, and a client that left could have asked again."""
        if command.is_refused:
            return 1
        if command.name in (*DOCKER, "docker_scale", "dashboard_scale"):
            written = [(write.service, write.after) for write in self._seen.writes]
            written += ((service, now.specs.get(service)) for service in command.asks)
            return int(any(spec and spec.has(CRASH, service) for service, spec in written))
        if verdict := command.output and command.output[-1].get("Verdict"):
            return None if verdict.get("IsHeld") else int(not verdict["Succeeded"])
        if self._seen.alone and command.name in ("deploy", "edit", "rollback", "rollback_to"):
            return None if now.is_held else int(now.verdict == "failed")
        return None

    async def _look(self) -> Rest:
        """Read until no task has changed meanwhile, as those of a crash loop do."""
        while True:
            tasks = self._tasks()
            paths = ("", "/history", "/rollout", "/settings")
            status, history, rollout, settings = [
                await self._owner.get(f"{APP_PATH}{path}") for path in paths
            ]
            if tasks == self._tasks():
                break
        view, described = self._cluster.memory, self._cluster.described
        services, branch = self._cluster.services(), view.keyed(GitBranch, "shop")
        specs = {key: described(service.spec) for key, service in services.items()}
        having = {
            state: {
                key: [described(t.service_spec) for t in own if t.status.state is state]
                for key, own in tasks.items()
            }
            for state in (TaskState.RUNNING, TaskState.FAILED)
        }
        listed = (*settings["Variables"], *settings["Secrets"])
        return Rest(
            specs=specs,
            running=having[TaskState.RUNNING],
            crashed={
                key
                for key, spec in specs.items()
                if any(other.task == spec.task for other in having[TaskState.FAILED][key])
                and not having[TaskState.RUNNING][key]
                and (
                    key != CRON
                    or any(t.spec_version == services[key].spec_version for t in tasks[key])
                )
            },
            exited=set(self._seen.exited),
            stopped={key for key, service in services.items() if is_stopped(view, service)},
            asleep={key for key, service in services.items() if is_asleep(view, service)},
            is_held=rollout["State"] == "held",
            is_queued=branch is not None and branch.state == BranchState.QUEUED,
            status=status,
            history=history,
            verdict=rollout["State"],
            settings={setting["Name"]: setting for setting in listed},
            failed_settings={self._owner.stored[s["Name"]] for s in listed if s["Failed"]},
        )

    def _tasks(self) -> dict[str, list]:
        view, services = self._cluster.memory, self._cluster.services()
        return {key: list(view.tasks_of_service(s.id)) for key, s in services.items()}
