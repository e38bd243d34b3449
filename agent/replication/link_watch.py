"""Notices that the other copy no longer answers a primary.

It asks through the link itself, so the restart of the other node's agent goes unnoticed, and a
hung disk does not.
"""

import asyncio
from typing import NoReturn

import structlog

from agent.replication.copy import Copy
from agent.replication.data_path import DataPathError, Endpoint

_log = structlog.get_logger(__name__)

SILENT_SECONDS = 3.0
PROBE_SECONDS = 1.0
LONGEST_SILENCE = 24.0
"""A catch-up may fill a slow network: each one that falls silent doubles its limit, to this."""


class LinkWatch:
    """Probes the link while there is one."""

    def __init__(self, copy: Copy) -> None:
        self._copy = copy
        self._catch_up_limit = SILENT_SECONDS
        self._is_catching_up = False
        self._silent: Endpoint | None = None
        self._link: Endpoint | None = None
        self._task: asyncio.Task[NoReturn] | None = None

    @property
    def is_silent(self) -> bool:
        return self._silent is not None and self._silent == self._copy.observed.link

    def follow(self, group: asyncio.TaskGroup, *, is_catching_up: bool) -> None:
        """Watch the link of the last observation."""
        link, self._is_catching_up = self._copy.observed.link, is_catching_up
        if link != self._link:
            self.stop()
            self._link = link
            if link is not None:
                self._task = group.create_task(self._watch(link), name="link watch")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._link = self._silent = None

    async def _watch(self, link: Endpoint) -> NoReturn:
        loop = asyncio.get_running_loop()
        while True:
            limit = self._catch_up_limit if self._is_catching_up else SILENT_SECONDS
            timer = loop.call_later(limit, self._fall_silent, link, "no answer")
            try:
                await self._copy.local.probe()
            except DataPathError as error:
                self._fall_silent(link, str(error))
                await asyncio.Event().wait()  # it may have lost writes: never trust it again
            finally:
                timer.cancel()
            if self._copy.record.is_redundant:
                self._catch_up_limit = SILENT_SECONDS
            if self._silent is not None:
                self._silent = None
                self._copy.woken.set()
            await asyncio.sleep(PROBE_SECONDS)

    def _fall_silent(self, link: Endpoint, reason: str) -> None:
        _log.warning("the other copy is silent", volume=self._copy.name, reason=reason)
        if self._is_catching_up:
            self._catch_up_limit = min(2 * self._catch_up_limit, LONGEST_SILENCE)
        self._silent = link
        self._copy.woken.set()
