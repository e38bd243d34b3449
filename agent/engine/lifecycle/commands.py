"""Starts, stops, restarts and removes containers, and adopts them after an agent restart.

`_supervise` follows each running container: it waits for the exit, cleans up, and applies the
restart policy. A user's stop or kill only sets flags and sends signals, and leaves the rest to
that coroutine.

A run gets one stop signal. The record has its time, so every later stop, also that of the next
agent, only waits for the rest of the grace period. A stop with its own timeout or signal is the
exception, as in Docker.
"""

import asyncio
import contextlib
import math
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from functools import partial

import structlog

from agent.engine import restart_policy, task_containers
from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.engine.grace_periods import grace_left, grace_period, note_stop
from agent.engine.health.health_check import ended_health
from agent.engine.lifecycle.background_tasks import BackgroundTasks
from agent.engine.lifecycle.checks import (
    check_exists,
    check_observed,
    check_running,
    check_startable,
)
from agent.engine.lifecycle.container_remove import ContainerRemover
from agent.engine.lifecycle.container_start import ContainerStarter, LaunchFailures
from agent.engine.lifecycle.retries import DELAYS, Retries, Work
from agent.engine.lifecycle.shutdown_order import PlannedStop, stop_in_order
from agent.engine.lifecycle.waits import (
    exits_within,
    wait_for_kill,
    wait_for_last_data,
    wait_for_start,
)
from agent.engine.mounts.volume_events import publish_volumes
from agent.engine.records import State
from agent.loops import HOST_ERRORS
from agent.runtime.runtime import Exit, Runtime
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.errors import ClusterError, Conflict, NotFound
from shoal.model.formats import signals
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

_ALREADY_ENDED = (Conflict, NotFound)
"""Runtime errors for a container that has already exited or is being cleaned up."""


class Lifecycle(TaskOwner):
    """Manages all containers' lifecycles. Use with `async with`; containers outlive it."""

    def __init__(
        self,
        runtime: Runtime,
        starter: ContainerStarter,
        background_tasks: BackgroundTasks,
        remover: ContainerRemover,
        events: EventBus,
        clock: Clock,
        retries: Retries,
    ) -> None:
        super().__init__()
        self._retries = retries
        self._remover = remover
        self._runtime = runtime
        self._starter = starter
        self._background_tasks = background_tasks
        self._events = events
        self._clock = clock
        self._shutting_down = False
        # COMPAT(stored 0.4): The containers that an agent before 0.5 has signalled; it kept no
        # time.
        self._signalled_earlier: set[str] = set()

    # -- commands of users -------------------------------------------------------------------

    async def start(self, container: Container) -> bool:
        """Start a container; False if already running. With `--rm`, remove on failure."""
        return await self._shielded(self._start_or_remove(container), f"start {container.id}")

    async def _start_or_remove(self, container: Container) -> bool:
        try:
            return await self._start(container)
        except ClusterError:
            host = container.record.host_config
            if host.auto_remove and container.state.status in ("created", "exited"):
                await self.remove_ended(container)
            raise

    async def _start(self, container: Container) -> bool:
        async with container.lock:
            check_startable(container)
            if container.state.status in ("running", "restarting"):
                return False
            if container.task_over:
                raise task_containers.start_refused(container)
            container.change(stopped_by_hand=False, restart_count=0)
            container.backoff = None
            await self._launch(container)
            self._start_supervision(container)
            return True

    async def stop(
        self, container: Container, seconds: int | None = None, signal: str = ""
    ) -> bool:
        """Send the stop signal, then SIGKILL after the grace period; False if not running."""
        work = self._stop(container, seconds, signal)
        return await self._shielded(work, f"stop {container.id}")

    async def _stop(self, container: Container, seconds: int | None, signal: str) -> bool:
        await wait_for_start(container)
        if not self._mark_stopped(container):
            return False
        if seconds is None and not signal:
            await self._stop_once(container)
        else:
            signum = signals.parse(signal or container.record.config.stop_signal)
            await self._terminate(
                container, signum, grace_period(container) if seconds is None else seconds
            )
        self.publish(container, "stop")
        return True

    async def restart(
        self, container: Container, seconds: int | None = None, signal: str = ""
    ) -> None:
        """Stop and start a container. Its task, if any, keeps running."""
        work = self._restart(container, seconds, signal)
        await self._shielded(work, f"restart {container.id}")

    async def _restart(self, container: Container, seconds: int | None, signal: str) -> None:
        await wait_for_start(container)
        task_containers.check_start(container)
        with container.user_restart():
            await self._stop(container, seconds, signal)
            await self._start_or_remove(container)
        self.publish(container, "restart")

    async def kill(self, container: Container, signal: str = "") -> None:
        """Send a signal. After SIGKILL or the stop signal, no restart policy applies."""
        await wait_for_start(container)
        signum = signals.parse(signal, signals.KILL)
        stops = signum in (signals.KILL, signals.parse(container.record.config.stop_signal))
        if stops and container.state.status == "restarting" and self._mark_stopped(container):
            await self._terminate(container, signum, 0)
            return
        not_running = Conflict(
            f"cannot kill container: {container.record.name}: container {container.id} is not"
            " running"
        )
        check_observed(container)
        if not container.state.running:
            raise not_running
        if stops:
            container.was_killed = container.was_killed or not container.record.stopped_by_hand
            container.change(stopped_by_hand=True)
        container.was_signalled = True
        with container.exit_waiter() as ended:
            try:
                await self._runtime.kill(container.id, signum)
            except NotFound as error:  # it has exited and is being cleaned up
                raise not_running from error
            self.publish(container, "kill", signal=str(signum))
            if signum == signals.KILL:
                await wait_for_kill(container, ended)

    async def pause(self, container: Container) -> None:
        check_running(container)
        await self._runtime.pause(container.id)
        container.change_state(status="paused")
        self.publish(container, "pause")

    async def unpause(self, container: Container) -> None:
        if container.state.status != "paused":
            raise Conflict(f"Container {container.id} is not paused")
        await self._runtime.resume(container.id)
        container.change_state(status="running")
        self.publish(container, "unpause")

    async def wait(self, container: Container, condition: str = "not-running") -> int:
        """Wait for `condition`, as `docker wait` does, and return the exit code."""
        if condition == "removed":
            with container.removal_waiter() as removed:
                return await removed
        if condition != "next-exit" and not (
            container.state.running or container.state.status == "restarting"
        ):
            return container.state.exit_code
        with container.exit_waiter() as ended:
            return await ended

    # -- an end ------------------------------------------------------------------------------

    def _mark_stopped(self, container: Container) -> bool:
        """Record a user's stop and cancel a pending restart. False if already stopped."""
        check_observed(container)
        restarting = container.state.status == "restarting"
        is_active = container.state.running or restarting
        if is_active or container.awaits_restart:
            container.was_killed = False
            container.change(stopped_by_hand=True)
        if restarting:
            container.cancel_restart.set()
        return is_active

    async def stop_for_shutdown(self, stops: Iterable[PlannedStop]) -> None:
        """Stop containers in the planned order.

        They do not count as stopped by a user, so their restart policies apply after the boot.
        """
        self._shutting_down = True
        await stop_in_order(stops, self._stop_unattended)

    async def _stop_unattended(self, container: Container, limit: float = math.inf) -> None:
        try:
            await self._stop_once(container, limit)
        except (ClusterError, *HOST_ERRORS) as error:
            _log.warning("container not stopped", container=container.id, reason=str(error))

    async def interrupt(self, container: Container, error: str, *, kill: bool) -> None:
        """End a container's run with `error`, and wait for its clean-up.

        That is no stop by a user, so its restart policy applies.
        """
        async with container.lock:  # it may be starting or ending
            if not container.state.running:
                return
            container.interrupted_by = error
        if kill:
            await self._terminate(container, signals.KILL, 0)
        else:
            await self._stop_once(container)

    async def _stop_once(self, container: Container, limit: float = math.inf) -> None:
        """Send the stop signal unless this run has had it, and wait out the grace period."""
        has_signal = container.state.stop or container.id in self._signalled_earlier
        signum = None if has_signal else signals.parse(container.record.config.stop_signal)
        note_stop(container, grace_period(container))
        try:
            await self._await_end(container, signum, min(grace_left(container), limit))
        except OSError:
            if signum is not None and grace_left(container) > 0:
                container.change_state(stop=None)  # the next stop sends the signal
            raise

    async def _terminate(self, container: Container, signum: int, seconds: int) -> None:
        """Send a signal, also a second one, and SIGKILL after `seconds`; -1 for never."""
        if signum != signals.KILL:
            note_stop(container, seconds)
        await self._await_end(container, signum, math.inf if seconds < 0 else seconds)

    async def _await_end(
        self, container: Container, signum: int | None, seconds: float
    ) -> None:
        with container.exit_waiter() as ended:
            while container.state.status == "restarting":
                await container.next_change()
            if not container.state.running:
                return
            with contextlib.suppress(*_ALREADY_ENDED):
                if signum is not None:
                    await self._runtime.kill(container.id, signum)
                    self.publish(container, "kill", signal=str(signum))
                if container.state.status == "paused":
                    await self._runtime.resume(container.id)
            if await exits_within(container, ended, seconds):
                return
            if signum != signals.KILL:
                with contextlib.suppress(*_ALREADY_ENDED):
                    await self._runtime.kill(container.id, signals.KILL)
                    self.publish(container, "kill", signal=str(signals.KILL))
            await wait_for_kill(container, ended)

    def _start_supervision(self, container: Container) -> None:
        self._start_task(self._supervise(container), f"run {container.id}")

    async def _supervise(self, container: Container) -> None:
        try:
            await self._run_until_stopped(container)
        except Exception:  # noqa: BLE001 it is logged
            _log.exception("supervision of container failed", container=container.id)

    async def _run_until_stopped(self, container: Container) -> None:
        while True:
            ended = await self._wait_for_exit(container)
            async with container.lock:
                await wait_for_last_data(container)
                delay = await self._handle_end(container, ended)
            container.notify_exit(ended.code)
            if delay is None:
                break
            if not await self._restart_after(container, delay):
                break
        if container.record.host_config.auto_remove and not container.restarting_by_user:
            await self.remove_ended(container)

    async def _wait_for_exit(self, container: Container) -> Exit:
        delays = DELAYS.without_jitter()
        ended = None
        while ended is None:
            try:
                async with self._background_tasks.run_beside(container):
                    ended = await self._runtime.wait(container.id)
            except Exception:  # noqa: BLE001 - it is logged and retried
                _log.exception("watching a container failed", container=container.id)
                await asyncio.sleep(next(delays))
        return ended

    async def _handle_end(self, container: Container, ended: Exit) -> timedelta | None:
        """Clean up after an exit and record it. Return the restart delay, or None."""
        record = container.record
        started = record.state.started_at or ended.finished_at
        finished = max(started, ended.finished_at)  # a busy kernel's timestamp may be too early
        ran = finished - started
        restarts = not self._shutting_down and restart_policy.should_restart(
            record.host_config.restart_policy,
            exit_code=ended.code or int(bool(container.interrupted_by)),
            restarts=record.restart_count,
            stopped_by_hand=record.stopped_by_hand,
        )
        error = container.interrupted_by or (Why.EXIT_CODE_LOST().text if ended.lost else "")
        container.interrupted_by = ""
        await self._starter.clean_up(container)
        container.health = ended_health(container.health)
        container.backoff = (
            restart_policy.next_delay(container.backoff, ran) if restarts else None
        )
        container.cancel_restart.clear()
        self._signalled_earlier.discard(container.id)
        container.change_state(
            status="restarting" if restarts else "exited",
            pid=0,
            exit_code=ended.code,
            oom_killed=ended.oom_killed,
            survived_oom=ended.survived_oom,
            finished_at=finished,
            stop=None,
            error=Why.ENDED_BY_SHUTDOWN().text if self._shutting_down else error,
        )
        publish_volumes(self._events, container, "unmount")
        if ended.oom_killed and not record.state.oom_killed:  # else published already
            self.publish(container, "oom")
        seconds = str(max(0, int(ran.total_seconds())))
        self.publish(container, "die", exitCode=str(ended.code), execDuration=seconds)
        return container.backoff

    async def _restart_after(
        self, container: Container, delay: timedelta, *, is_retry: bool = True
    ) -> bool:
        """Wait, then restart. Returns False if the container was stopped or cannot start.

        Temporary failures (no manager response, no disk space, no file server) are retried.
        """
        attempt: timedelta | None = None
        failures = LaunchFailures()
        while True:
            await wait_for_event(container.cancel_restart, (attempt or delay).total_seconds())
            async with container.lock:
                if container.removed or self._shutting_down:
                    return False
                if container.record.stopped_by_hand:
                    container.change_state(status="exited")
                    container.notify_exit(container.state.exit_code)
                    return False
                if attempt is None:
                    # As in Docker, a start at boot gives `on-failure` all its retries again.
                    count = container.record.restart_count + 1 if is_retry else 0
                    container.change(restart_count=count)
                try:
                    await self._launch(container)
                except ClusterError as error:
                    if not failures.may_pass(error):
                        _log.warning(
                            "restart failed", container=container.id, reason=str(error)
                        )
                        container.notify_exit(container.state.exit_code)
                        return False
                    attempt = restart_policy.next_retry_delay(attempt)
                    container.change_state(status="restarting", error=str(error))
                    _log.warning("restart delayed", container=container.id, reason=str(error))
                else:
                    return True

    async def _launch(self, container: Container) -> None:
        await self._starter.launch(container)
        self._background_tasks.reset_health(container)
        publish_volumes(self._events, container, "mount")
        self.publish(container, "start")

    # -- removal -----------------------------------------------------------------------------

    async def remove_ended(self, container: Container) -> None:
        """Remove an exited container for `--rm`. No caller waits, so failures are logged."""
        try:
            await self.remove(container, volumes=True)
        except ClusterError as error:
            _log.warning("automatic removal failed", container=container.id, reason=str(error))

    async def remove(
        self, container: Container, *, force: bool = False, volumes: bool = False
    ) -> None:
        """Remove the container, and its anonymous volumes if `volumes` is set.

        Raises:
            Conflict: it is running and `force` is not set.
        """
        while not await self._try_to_remove(container, force=force, volumes=volumes):
            _log.debug("container was started during its removal", container=container.id)

    async def ensure_removed(self, container: Container) -> None:
        """Remove a stopped container, or wait for the removal that has begun."""
        if container.state.status == "removing":
            await container.lock.acquire()  # which that removal holds
            container.lock.release()
        if not container.removed:
            with suppress(NotFound):  # another removal was waiting for the lock
                await self.remove(container)

    async def _try_to_remove(self, container: Container, *, force: bool, volumes: bool) -> bool:
        """Try to remove the container; False if it restarted and needs another try."""
        if container.state.status == "removing":
            raise Conflict(f"removal of container {container.id} is already in progress")
        if container.state.running or container.state.status == "restarting":
            if not force:
                state = container.state.status
                raise Conflict(
                    f'cannot remove container "/{container.record.name}": container is {state}:'
                    " stop the container before removing or force remove"
                )
            if self._mark_stopped(container):
                await self._terminate(container, signals.KILL, 0)
        # Run in a separate task: a removal cancelled halfway could never be completed.
        removing = self._group.create_task(
            self._remove(container, volumes=volumes), name=f"remove {container.id}"
        )
        failure = await asyncio.shield(removing)
        if force and container.removed:  # perhaps by `--rm`, after the kill above
            return True
        if failure is not None and not (force and container.state.running):
            raise failure
        return failure is None

    async def _remove(self, container: Container, *, volumes: bool) -> Exception | None:
        """Remove the container. Errors are returned, as raising would end the task group."""
        try:
            async with container.lock:
                await self._erase(container, volumes=volumes)
        except Exception as failure:  # noqa: BLE001 - raised again by the one who waits
            return failure
        self.publish(container, "destroy")
        container.notify_removed()
        return None

    async def _erase(self, container: Container, *, volumes: bool) -> None:
        check_exists(container)
        if container.state.running:
            raise Conflict(f"container {container.id} was started meanwhile")
        container.change_state(status="removing")
        try:
            await self._starter.clean_up_for_removal(container)
            await self._remover.erase(container, volumes=volumes)
        except Exception:
            container.change_state(status="dead")
            again = partial(self._remove_again, container, volumes=volumes)
            self._retries.start(container, Work.REMOVE, [again])
            raise

    async def _remove_again(self, container: Container, *, volumes: bool) -> None:
        if container.leftovers.are_blocking:  # they have their own retries
            raise container.leftovers.error()
        failure = await self._remove(container, volumes=volumes)
        if failure is not None and not container.removed:
            raise failure

    # -- after a restart of the agent --------------------------------------------------------

    async def adopt(self, container: Container) -> None:
        """Follow a container of the previous agent, or record its exit. Repeat on failure."""
        async with container.lock:
            if container.removed:
                return
            before = container.state
            container.is_unobserved = True
            running, ended = await self._starter.adopt(container)
            container.is_unobserved = False
            if running:
                self._follow_adopted(container, before)
                return
            delay = None
            if before.running or ended is not None:
                lost = Exit(code=255, finished_at=self._clock.now(), lost=True)
                delay = await self._handle_end(container, ended or lost)
                container.notify_exit(container.state.exit_code)
            else:
                await self._starter.clean_up(container)
                if before.status in ("restarting", "removing"):
                    container.change_state(status="exited")
            if delay is None and before.status != "dead" and self._starts_at_boot(container):
                delay = timedelta(0)
                container.change_state(status="restarting")
        if delay is not None:
            self._restart_later(container, delay, is_retry=ended is not None and not ended.lost)
        elif container.record.host_config.auto_remove and before.started_at is not None:
            await self.remove_ended(container)

    def _follow_adopted(self, container: Container, before: State) -> None:
        self._background_tasks.reset_health(container)
        if not before.running:  # the earlier agent died before it recorded the start
            container.change_state(started_at=self._clock.now())
        self._start_supervision(container)
        if before.stop is not None and before.stop.has_limit:
            self._start_task(self._stop_unattended(container), f"stop {container.id}")
        elif container.record.owner and container.record.stopped_by_hand:
            self._signalled_earlier.add(container.id)

    def _starts_at_boot(self, container: Container) -> bool:
        record = container.record
        return restart_policy.should_start_at_boot(
            record.host_config.restart_policy,
            exit_code=record.state.exit_code,
            restarts=record.restart_count,
            stopped_by_hand=record.stopped_by_hand,
            ran_before=record.state.started_at is not None,
        )

    def _restart_later(self, container: Container, delay: timedelta, *, is_retry: bool) -> None:
        async def restart() -> None:
            if await self._restart_after(container, delay, is_retry=is_retry):
                await self._supervise(container)

        self._start_task(restart(), f"restart {container.id}")

    def publish(self, container: Container, action: str, **attributes: str) -> None:
        self._events.publish(
            "container", action, container.id, container.event_attributes | attributes
        )
