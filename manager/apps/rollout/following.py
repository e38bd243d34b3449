"""Streams a stored rollout to a client, on any manager. It changes nothing of it."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from functools import partial

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.api_views.app import app_status
from manager.apps.api_views.canaries import (
    canaries_of,
    canary_status,
    may_preview,
    progress_detail,
    was_aborted,
    watched_of,
)
from manager.apps.api_views.first_starts import interruption_warnings
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.history.releases import is_of_settings
from manager.apps.history.versions import stored_versions, why_replaced
from manager.apps.plan.steps import Action
from manager.apps.rollout.first_starts import SlowOutput, not_ready, overdue_failures
from manager.apps.rollout.local_cluster import LocalCluster
from manager.apps.rollout.reporting.check_events import send_check
from manager.apps.rollout.reporting.data_results import data_lines
from manager.apps.rollout.reporting.progress import (
    POLL_SECONDS,
    REST_SECONDS,
    ProgressLines,
    Send,
)
from manager.apps.rollout.reporting.results import stopped
from manager.apps.rollout.reporting.unsent_files import unsent_files
from manager.apps.rollout.reporting.wording import progress_of
from manager.apps.verdict.policy import FOLLOW
from manager.apps.verdict.verdict import ServiceVerdict, Waiting
from manager.apps.verdict.waits import (
    QUIET,
    advice_on_silence,
    wait_for_silent_node,
    wait_for_stop,
)
from manager.apps.verdict.watcher import Watcher
from manager.apps.volumes.image_volumes import (
    image_volume_notices,
    left_data_notices,
    unannounced_volumes,
)
from manager.apps.volumes.volume_rows import VolumeRows
from manager.cluster_objects.operations import ClusterOperations
from manager.state.data_locks import work_of
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.stalls import awake_time
from shoal.common.aio.waiting import wait_for_event
from shoal.common.deploy_checks.https import await_certificates, certificate_row
from shoal.common.deploy_checks.interfaces import Display
from shoal.common.engine_http.callers import current_caller
from shoal.model.api.apps.deploys import DeployEvent, Progress, ServiceFailure, Verdict
from shoal.model.apps.versions import ENGINE_API
from shoal.model.apps.warnings import Note
from shoal.model.canary.records import Canary, CanaryMode
from shoal.model.errors import Unavailable
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task
from shoal.model.rollouts import (
    AppRollout,
    Phase,
    RolloutCheck,
    RolloutResult,
    RolloutTimers,
    StoredStep,
)

STORE_SECONDS = 60.0
"""How long a client waits for an unavailable store."""
_NO_STORE = (
    "waiting for this manager to reach a quorum of managers, without which it sees no progress;"
    " see `shoal node ls`"
)


class Follower:
    """Follows the rollout of one version of an app.

    Attributes:
        notices: those of the request's plan. They come first, and then the lines in `objects`.
        has_work: false if the request was a change of settings that affects no service.
        volumes: gives the last lines, about the volumes that the rollout has created.
        records: stores the notices that are printed only once. Only the follower of the request
            that began the rollout has it, and prints those.
        email: the request's address for certificates. If the rollout has not used it, as for a
            deployer, the verdict leaves the address to the client.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        ask_agent: AskAgent,
        app: str,
        version: int,
        notices: Iterable[Note] = (),
        objects: Iterable[Progress] = (),
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._ask_agent = ask_agent
        self._app = app
        self.version = version
        self.notices = tuple(notices)
        self._objects = tuple(objects)
        self._seen = self._stored()
        self._sent: set[Progress | Note] = set()
        self._check: RolloutCheck | None = None
        timeout = timedelta(seconds=self._seen.timeout if self._seen is not None else 0)
        self._watcher = Watcher(self._memory, replace(FOLLOW, timeout=timeout))
        self._slow_output = SlowOutput(operations, ask_agent)
        self._overdue: tuple[ServiceFailure, ...] = ()
        self.email = ""
        self.has_work = True
        self.volumes: VolumeRows | None = None
        self.records: AppRecords | None = None

    @property
    def rollout(self) -> AppRollout | None:
        """The record, as it was last read."""
        return self._seen

    @property
    def names(self) -> list[str]:
        """The keys of the services that the rollout writes or watches."""
        return [step.key for step in self._steps().values()]

    def _stored(self) -> AppRollout | None:
        stored = self._memory.keyed(AppRollout, self._app)
        return stored if stored is not None and stored.app_version == self.version else None

    def _steps(self) -> dict[str, StoredStep]:
        return dict(self._seen.services) if self._seen is not None else {}

    async def run(self, send: Send) -> None:
        """Send progress events, and a verdict once the rollout has ended or is held."""
        await send(DeployEvent(is_stored=True))
        for notice in self.notices:
            await send(DeployEvent.of(notice))
        for line in self._objects:
            await send(DeployEvent(progress=line))
        try:
            result = await self._follow(send)
        except Unavailable as error:
            summary = (
                f"the result of the deploy of {self._app} is unknown: {str(error).rstrip('.')}."
                " It continues when the managers have a quorum; run the command again to"
                " follow it"
            )
            result = RolloutResult(succeeded=False, summary=summary)
        verdict = self._verdict(result)
        for line in self.volumes.progress(self._memory) if self.volumes else ():
            await send(DeployEvent(progress=line))
        steps = self._steps()
        await self._announce_image_volumes(send)
        for notice in left_data_notices(self._memory, steps):
            await send(DeployEvent.of(notice))
        if self._seen is not None:
            unsent = await unsent_files(self._memory, self._seen, self._ask_agent)
            for notice in unsent.notices:
                await send(DeployEvent.of(notice))
            if unsent.failure and verdict.succeeded and not verdict.is_held:
                verdict = replace(
                    verdict, succeeded=False, summary=unsent.failure, lacks_files=True
                )
        if self._check is None or not self._check.is_done:
            await send(DeployEvent(verdict=verdict))
        else:
            await send_check(send, verdict, partial(self._show_check, self._check, verdict))

    async def _announce_image_volumes(self, send: Send) -> None:
        if self.records is None:
            return
        steps = self._steps()
        kept = {name for name, step in steps.items() if step.action == Action.KEEP}
        if volumes := await unannounced_volumes(self._memory, steps, self._ask_agent, kept):
            for notice in image_volume_notices(self._memory, volumes):
                await send(DeployEvent.of(notice))
            await self.records.note_announced(volumes)

    async def _show_check(
        self, check: RolloutCheck, verdict: Verdict, display: Display
    ) -> Verdict:
        """Wait for the certificates, and show how the rollout's probes have ended."""
        if check.domains:
            known = () if check.email else verdict.known_domains
            cluster = LocalCluster(self._operations)
            await await_certificates(
                cluster, check.domains, display, known, waits=verdict.succeeded
            )
        for line in check.read(check.answers):
            if not isinstance(line, Progress):
                display.note(line)
            elif not _is_waiting(line):
                display.update(line)
        return replace(verdict, is_verified=self.email in ("", check.email))

    async def _follow(self, send: Send) -> RolloutResult:
        lines = ProgressLines(send)
        with self._memory.woken_by(AppRollout, Canary, Service, Task) as changed:
            while True:
                changed.clear()
                await self._await_store(send)
                if (result := await self._look(lines, send)) is not None:
                    return result
                await asyncio.sleep(REST_SECONDS)
                await wait_for_event(changed, POLL_SECONDS)

    async def _await_store(self, send: Send) -> None:
        """Wait until memory is up to date. Say once if this manager cannot read the store."""

        async def name_outage() -> None:
            await asyncio.sleep(QUIET.total_seconds())
            await send(DeployEvent(notice=_NO_STORE))

        deadline = awake_time() + STORE_SECONDS
        async with alongside(name_outage()):
            while True:
                try:
                    await self._operations.barrier.wait()
                except Unavailable:
                    if awake_time() > deadline:
                        raise
                else:
                    return
                await send(DeployEvent())
                await asyncio.sleep(POLL_SECONDS)

    async def _look(self, lines: ProgressLines, send: Send) -> RolloutResult | None:
        """Send what is new; return the result, if there is one."""
        if (rollout := self._stored() or self._join_successor()) is None:
            return self._result_of_replaced()
        if left := self._left_out_by(rollout):
            return stopped(self._app, f"another request has taken over without {left}")
        self._check = self._check_of(rollout)
        self._seen, is_held = rollout, self._is_held(rollout)
        starting, now = self._starting(rollout), self._operations.clock.now()
        self._advise_on_silence(rollout, now)
        looks = {name: self._watcher.look(service, now) for name, service in starting.items()}
        shown = [*data_lines(self._memory, rollout), *self._lines(rollout, looks)]
        await lines.show(shown, self._watcher.new_advice())
        news: list[Progress | Note] = [*rollout.notes, *self._interruptions(rollout, now)]
        if (check := self._check) is not None:
            news += (*check.read(check.ingress), *self._waiting_lines(check))
        for line in news:
            if line not in self._sent:
                self._sent.add(line)
                await send(DeployEvent.of(line))
        if is_held:
            summary = f"Version {self.version} of {self._app} waits to be promoted or aborted"
            return RolloutResult(succeeded=True, summary=summary)
        if rollout.result is not None:
            return rollout.result
        self._overdue = overdue_failures(self._memory, looks.values(), now)
        if not self._overdue:
            await self._slow_output.show(starting.values(), send)
            return None
        summary = (
            f"the deploy of {self._app} has not finished: {not_ready(self._overdue)}."
            " The rollout waits in the cluster, and goes on by itself:"
            f" see `shoal ps {self._app}`"
        )
        return RolloutResult(succeeded=False, summary=summary)

    def _interruptions(self, rollout: AppRollout, now: datetime) -> Iterable[Note]:
        work = work_of(self._memory, rollout)
        replaces_data = work is not None and bool(work.job) and rollout.result is None
        return () if replaces_data else interruption_warnings(self._memory, self._app, now)

    def _starting(self, rollout: AppRollout) -> dict[str, Service]:
        """Return the services that the rollout waits for; during a canary, the candidate."""
        view, found = self._memory, {}
        for name, step in rollout.services.items():
            service = view.service_named(name)
            if service is not None and step.now.phase is Phase.CANARY:
                canary = view.keyed(Canary, service.id)
                service = view.service(canary.candidate) if canary is not None else None
            if service is not None and step.now.phase in (Phase.CANARY, Phase.WATCHING):
                found[name] = service
        return found

    def _advise_on_silence(self, rollout: AppRollout, now: datetime) -> None:
        timers = self._memory.keyed(RolloutTimers, self._app)
        since = timers.checked_since if timers is not None else None
        if self._check is not None and since is not None and now >= since + QUIET:
            for name in self._check.silent:
                self._watcher.advise(advice_on_silence(rollout.services[name].key))

    def _left_out_by(self, rollout: AppRollout) -> str:
        """Return a service without a result that another deploy of this version skips."""
        if self._seen is None or self._seen.app_version != rollout.app_version:
            return ""
        left = (step for name, step in self._steps().items() if name not in rollout.services)
        return next((step.key for step in left if step.now.phase is not Phase.SUCCEEDED), "")

    def _join_successor(self) -> AppRollout | None:
        """Follow the change of settings that has taken over this rollout and includes it."""
        newer = self._memory.keyed(AppRollout, self._app)
        if newer is None or newer.app_version < self.version or newer.earlier is not None:
            return None
        since = (v for v in stored_versions(self._memory, self._app) if v.number > self.version)
        if not all(
            is_of_settings(version) or version.source == ENGINE_API for version in since
        ):
            return None
        if any(step.now.failure or step.now.rolls_back_for for step in self._steps().values()):
            return None
        self.version = newer.app_version
        return newer

    def _waiting_lines(self, check: RolloutCheck) -> list[Progress | str]:
        """Return new lines of probes that wait, after the certificates, as at the end."""
        new = [line for line in check.answers if _is_waiting(line) and line not in self._sent]
        stored = self._operations.certificates.statuses() if new and check.domains else ()
        return [*(certificate_row(c) for c in stored if c.name in check.domains), *new]

    def _check_of(self, rollout: AppRollout) -> RolloutCheck | None:
        check = self._memory.keyed(RolloutCheck, self._app)
        return check if check is not None and check.rollout == rollout.uid else None

    def _result_of_replaced(self) -> RolloutResult:
        newer = self._memory.keyed(AppRollout, self._app)
        if newer is not None and newer.earlier and newer.earlier[0] == self.version:
            self._check = self._check_of(self._seen) if self._seen else None
            return newer.earlier[1]
        reason = why_replaced(self._memory, self._app, self.version)
        return stopped(self._app, reason or f"app {self._app} was removed")

    def _is_held(self, rollout: AppRollout) -> bool:
        """The canaries decide: after a promotion, the rollout's record lags behind them."""
        return rollout.is_held and all(
            (canary := self._memory.keyed(Canary, step.service_id or "")) and canary.is_held
            for step in rollout.services.values()
            if step.now.phase is Phase.HELD
        )

    def _lines(
        self, rollout: AppRollout, looks: Mapping[str, ServiceVerdict]
    ) -> Iterator[Progress]:
        for name, step in rollout.services.items():
            detail, service = step.now.detail, self._memory.service_named(name)
            look = looks.get(name)
            if service and step.now.phase is Phase.CANARY:
                detail = self._canary_detail(service, look) or detail
            elif step.now.phase is Phase.REMOVING and step.service_id is not None:
                detail = self._removal_detail(step.service_id) or detail
            elif look is not None and not step.now.rolls_back_for:
                detail = look.detail
            elif isinstance(look, Waiting) and look.is_explained:
                detail = f"{detail}; {look.detail}"
            yield progress_of(step.key, step.now.phase, step.now.state, detail)

    def _removal_detail(self, service: ServiceID) -> str:
        since = self._operations.clock.now() - QUIET
        tasks = (t for t in self._memory.tasks_of_service(service) if t.updated_at <= since)
        wait = wait_for_stop(self._memory, tasks)
        self._watcher.advise(wait.advice)
        return wait.reason

    def _canary_detail(self, service: Service, look: ServiceVerdict | None) -> str:
        canary, read = self._memory.keyed(Canary, service.id), self._operations.read_traffic
        if canary is None:
            return ""
        if canary.result is not None:
            return canary.result.message
        if wait := self._canary_wait(canary, look):
            return wait
        if canary.mode is not CanaryMode.AUTOMATIC:
            return progress_detail(canary)
        return progress_detail(canary, read(watched_of(canary, service.spec.name)))

    def _canary_wait(self, canary: Canary, look: ServiceVerdict | None) -> str:
        """Return the progress of a canary that cannot be judged now, with the reason."""
        view, detail = self._memory, progress_detail(canary)
        if isinstance(look, Waiting) and look.is_explained:
            return f"{detail}: {look.detail}"
        tasks = (task for task in view.tasks_of_service(canary.candidate) if task.wanted)
        if (wait := wait_for_silent_node(view, tasks)) is not None:
            self._watcher.advise(wait.advice)
            return f"{detail}: {wait.reason}"
        return ""

    def _verdict(self, result: RolloutResult) -> Verdict:
        seen, view = self._seen, self._memory
        canaries = canaries_of(view, self._app, seen.uid) if seen is not None else ()
        failed = (step.now.failure for step in self._steps().values() if step.now.failure)
        return Verdict(
            succeeded=result.succeeded,
            changed=seen is None or seen.changed,
            summary=result.summary,
            is_aborted=seen is not None and was_aborted(view, seen),
            status=app_status(self._memory, self._app, self._operations.me),
            failures=(
                *failed,
                *(self._check.bystanders if self._check else ()),
                *self._overdue,
            ),
            known_domains=seen.known_domains if seen is not None else (),
            canaries=tuple(
                canary_status(view, canary, service, with_key=may_preview(current_caller()))
                for canary, service in canaries
            ),
            is_held=result.succeeded
            and seen is not None
            and seen.is_held
            and self._stored() is not None,
            enabled_ingress=result.enabled_ingress,
        )


def _is_waiting(line: Progress | str) -> bool:
    return isinstance(line, Progress) and not (line.done or line.failed)
