"""Restart delays, and what a container waits for before it restarts."""

from datetime import timedelta
from pathlib import Path

import pytest

from agent.engine import restart_policy
from agent.engine.grace_periods import grace_at_shutdown, grace_warnings
from agent.runtime.task_controller import RuntimeFailure
from shoal.model.container import ContainerConfig, HostConfig, RestartPolicy
from shoal.model.errors import ResourceExhausted
from tests.containers import make_container, make_record
from tests.unit.agent.engine.test_task_containers import Bench


def delays(count: int) -> list[float]:
    found: list[float] = []
    last: timedelta | None = None
    for _ in range(count):
        last = restart_policy.next_retry_delay(last)
        found.append(last.total_seconds())
    return found


def test_retry_delay_doubles_up_to_five_seconds() -> None:
    assert delays(8) == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 5.0]


def test_restart_delay_grows_and_resets_after_stable_run() -> None:
    short, steady = timedelta(seconds=1), restart_policy.STABLE_RUN
    assert restart_policy.next_delay(None, short) == restart_policy.FIRST_DELAY
    assert (
        restart_policy.next_delay(restart_policy.FIRST_DELAY, short)
        == 2 * restart_policy.FIRST_DELAY
    )
    assert (
        restart_policy.next_delay(restart_policy.MAX_DELAY, short) == restart_policy.MAX_DELAY
    )
    assert (
        restart_policy.next_delay(restart_policy.MAX_DELAY, steady)
        == restart_policy.FIRST_DELAY
    )


async def test_restart_on_full_disk_retries_until_there_is_space(tmp_path: Path) -> None:
    """With `--restart always`, no manual start is needed once there is space again."""
    bench = Bench(tmp_path)
    policy = RestartPolicy(name="always")
    bench.container.change(owner="", host_config=HostConfig(restart_policy=policy))
    async with bench.lifecycle:
        await bench.lifecycle.start(bench.container)
        bench.process.fault = ResourceExhausted("no space left on device")
        await bench.process.kill(bench.container.id, 9)
        while bench.process.launched < 3:
            await bench.container.next_change()
        assert bench.container.state.status == "restarting"
        assert "no space left" in bench.container.state.error
        bench.process.fault = None
        while not bench.container.state.running:
            await bench.container.next_change()
        assert bench.container.record.restart_count == 1
        await bench.lifecycle.stop(bench.container)


async def test_container_stopped_by_shutdown_is_not_restarted_before_boot(
    tmp_path: Path,
) -> None:
    bench = Bench(tmp_path)
    policy = RestartPolicy(name="unless-stopped")
    bench.container.change(host_config=HostConfig(restart_policy=policy))
    async with bench.lifecycle:
        await bench.controller.start()
        await bench.lifecycle.stop_for_shutdown([bench.container], 1500)
        state = bench.container.state
        assert (state.status, state.exit_code) == ("exited", 0)
        assert bench.process.launched == 1
        assert not bench.container.record.stopped_by_hand
        # It exited with 0, but its task is not complete.
        with pytest.raises(RuntimeFailure, match="ended when its host was shut down"):
            await bench.controller.wait()


@pytest.mark.parametrize(("asked", "given"), [(None, 10), (180, 180), (-1, 90), (7200, 1500)])
def test_shutdown_grace_period_is_capped_by_systemd_timeout(
    tmp_path: Path, asked: int | None, given: int
) -> None:
    record = make_record(config=ContainerConfig(stop_timeout=asked))
    assert grace_at_shutdown(make_container(tmp_path, record), 1500) == given
    assert bool(grace_warnings(asked)) is (asked not in (None, given))
