"""Docker's rules for health checks: from probe results to a health status. Pure.

Failures during the start period do not count, unless a probe has already succeeded. While the
status is "starting", probes in that period run at the start interval.

A task also gets early probes between the regular ones, until its first success. A passing early
probe makes it healthy. A failing one has no effect: regular probes keep their schedule and
rules.
"""

import zlib
from datetime import datetime, timedelta
from typing import Literal

import msgspec
from msgspec.structs import replace

from shoal.model.container import HealthConfig

Status = Literal["starting", "healthy", "unhealthy"]

LOG_LENGTH = 5
_SECOND = 1_000_000_000
_INTERVAL, _TIMEOUT, _RETRIES, _START_INTERVAL = 30 * _SECOND, 30 * _SECOND, 3, 5 * _SECOND
_SHELL = ("/bin/sh", "-c")
_SHORTEST_PAUSE, _LONGEST_PAUSE = 0.2, 5.0
_PAUSE_PER_AGE, _PAUSE_PER_PROBE_TIME = 0.1, 3
_SPREAD = 0.8  # the rest of a pause is left for the start of the agent


class ProbeResult(msgspec.Struct, frozen=True, kw_only=True):
    """One finished probe. Exit code 0 means healthy, -1 that the probe timed out."""

    start: datetime
    end: datetime
    exit_code: int
    output: str


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """The health status of a container. `is_early`: only an early probe has passed so far."""

    status: Status = "starting"
    failing_streak: int = 0
    log: tuple[ProbeResult, ...] = ()
    is_early: bool = False


def ended_health(last: Health | None) -> Health | None:
    """Return an exited container's health: unhealthy, with its probe log."""
    return replace(last, status="unhealthy") if last is not None else None


def command(config: HealthConfig | None, shell: tuple[str, ...]) -> tuple[str, ...] | None:
    """Return the command of the health check; None if the container has none."""
    if config is None or len(config.test) < 2 or config.test[0] == "NONE":
        return None
    if config.test[0] == "CMD-SHELL":
        return (*(shell or _SHELL), config.test[1])
    return config.test[1:]


def timeout_seconds(config: HealthConfig) -> float:
    """Return how many seconds a probe may take."""
    return (config.timeout or _TIMEOUT) / _SECOND


def seconds_until_next(
    config: HealthConfig, health: Health, started: datetime, now: datetime
) -> float:
    """Return the seconds until the next probe."""
    if _is_starting(health) and _in_start_period(config, started, now):
        return (config.start_interval or _START_INTERVAL) / _SECOND
    return (config.interval or _INTERVAL) / _SECOND


def seconds_until_early(config: HealthConfig, age: float, probe_seconds: float) -> float:
    """Return the delay before an early probe of a container `age` seconds old.

    This delays a start by about 10%, and probes run at most a quarter of the time.
    """
    if config.start_interval:
        return config.start_interval / _SECOND
    pause = min(max(age * _PAUSE_PER_AGE, _SHORTEST_PAUSE), _LONGEST_PAUSE)
    return max(pause, probe_seconds * _PAUSE_PER_PROBE_TIME)


def first_pause_after_adoption(pause: float, age: float, container: str) -> float:
    """Shorten a pause by a share that depends on the ID, so that adopted containers take turns.

    A container that is younger than the pause keeps it: it may not be ready any sooner.
    """
    if age < pause:
        return pause
    return pause * (1 - _SPREAD * zlib.crc32(container.encode()) / 2**32)


def add_early_success(health: Health, result: ProbeResult) -> Health:
    """Return the health after a passed early probe; the start period continues."""
    return Health(status="healthy", log=(*health.log, result)[-LOG_LENGTH:], is_early=True)


def add_result(
    config: HealthConfig, health: Health, started: datetime, result: ProbeResult
) -> Health:
    """Return the health status after another probe."""
    log = (*health.log, result)[-LOG_LENGTH:]
    if result.exit_code == 0:
        return Health(status="healthy", failing_streak=0, log=log)
    if _is_starting(health) and _in_start_period(config, started, result.start):
        return replace(health, log=log)
    streak = health.failing_streak + 1
    bad = streak >= (config.retries or _RETRIES)
    status: Status = "unhealthy" if bad else health.status
    return replace(health, status=status, failing_streak=streak, log=log)


def stays_healthy(before: Health | None, after: Health) -> bool:
    """Whether a regular probe has passed again, so that only the log has changed."""
    return all(
        health is not None
        and health.status == "healthy"
        and not (health.failing_streak or health.is_early)
        for health in (before, after)
    )


def _is_starting(health: Health) -> bool:
    return health.status == "starting" or health.is_early


def _in_start_period(config: HealthConfig, started: datetime, at: datetime) -> bool:
    return at - started < timedelta(microseconds=config.start_period / 1000)
