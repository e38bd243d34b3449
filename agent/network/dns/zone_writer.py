"""Keeps the zone file up to date, for the supervisor's interim DNS server."""

import asyncio
import contextlib
from pathlib import Path

import structlog

from shoal.common.dns.zone_file import ContainerZones, write_zones

_log = structlog.get_logger(__name__)
_DELAY_SECONDS = 0.2
"""Changes within this time are written together."""
_RETRY_SECONDS = 10.0


class ZoneWriter:
    """Writes nothing before `start`, or without a `file`."""

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._containers: dict[str, ContainerZones] = {}
        self._is_started = False
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Replace the previous agent's file; call it when all containers are known."""
        self._is_started = True
        self._write()

    def put(self, container: str, zones: ContainerZones) -> None:
        if self._containers.get(container) != zones:
            self._write_later(_DELAY_SECONDS)
        self._containers[container] = zones

    def remove(self, container: str) -> None:
        if self._containers.pop(container, None) is not None:
            self._write_later(_DELAY_SECONDS)

    def stop(self) -> None:
        """Write the last changes. Idempotent."""
        self._is_started = False
        if self._timer is not None:
            self._write()

    def _write_later(self, seconds: float) -> None:
        if self._is_started and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._write)

    def _write(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._file is None:
            return
        try:
            write_zones(self._file, self._containers)
        except OSError as error:
            _log.warning("DNS queries will wait if the agent restarts", reason=str(error))
            with contextlib.suppress(OSError):  # no answer is better than an outdated one
                self._file.unlink()
            self._write_later(_RETRY_SECONDS)
