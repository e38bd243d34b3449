"""The webhook of a git source. It only makes the leader poll now, so its body is ignored."""

import asyncio
import hmac
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

import structlog
from aiohttp import web

from manager.agents.agent_http import agent_client
from manager.api.backend import Backend
from manager.automation.git.credentials import credentials_of
from shoal.common.engine_http.call import BODY_SECONDS, Call
from shoal.common.engine_http.client_request import Request
from shoal.model.api.routes.git_routes import SOURCE_WAKE
from shoal.model.errors import ClusterError, NotFound
from shoal.model.git.sources import GitSource

_log = structlog.get_logger(__name__)

_PAUSE_SECONDS = 0.5
_WAKE_SECONDS = 15.0


class Webhooks:
    """Passes calls on to the leader, one at a time for each app, and the last one always."""

    def __init__(
        self, backend: Backend, start_task: Callable[[Coroutine[Any, Any, None], str], None]
    ) -> None:
        self._backend = backend
        self._start_task = start_task
        self._is_due: dict[str, bool] = {}

    async def receive(self, call: Call) -> web.StreamResponse:
        app, operations = call.parts["app"], self._backend.operations
        source = operations.memory.keyed(GitSource, app)
        if source is None or not hmac.compare_digest(
            credentials_of(operations.sealer, source).webhook.encode(),
            call.text("key").encode(errors="replace"),
        ):
            raise NotFound("webhook not found: `shoal git ls APP` shows its URL")
        if app not in self._is_due:
            self._start_task(self._pass_on(app), "webhook")
        self._is_due[app] = True
        with suppress(TimeoutError):  # a forge reports a failure if it cannot send it all
            async with asyncio.timeout(BODY_SECONDS):
                async for _ in call.chunks(1 << 16):
                    pass
        return call.json({})

    async def _pass_on(self, app: str) -> None:
        """A new leader polls at once, so a call needs no retry if the leader is gone."""
        client = agent_client(self._backend.agents, self._backend.operations.me)
        while self._is_due[app]:
            self._is_due[app] = False
            try:
                async with asyncio.timeout(_WAKE_SECONDS):
                    await client.fetch_json(Request("POST", SOURCE_WAKE.path(app=app)))
            except (ClusterError, TimeoutError) as error:
                _log.warning("webhook left to the next poll", app=app, reason=str(error))
            await asyncio.sleep(_PAUSE_SECONDS)
        del self._is_due[app]
