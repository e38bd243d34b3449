"""Answers a request that changes an app's settings with the events of its rollout."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

from aiohttp import web

from manager.agents import agent_http
from manager.api.backend import Backend
from manager.api.editor.verdicts import VerdictHandlers
from manager.apps.deployer import Deployer, UnconfirmedRisks
from manager.apps.settings_rollout import SettingsRollout
from manager.apps.target import StoreChange
from shoal.common.engine_http.call import Call
from shoal.model.api.app_settings import SettingsChange
from shoal.model.api.apps import DeployEvent


class SettingsRollouts:
    """Shared by the handlers of variables, secrets and domains."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._verdicts = VerdictHandlers(backend)
        ask_agent = partial(agent_http.get, backend.agents)
        self._deployer = Deployer(backend.operations, backend.clock, ask_agent)

    async def apply(
        self,
        call: Call,
        app: str,
        source: str,
        change: StoreChange,
        options: SettingsChange,
        notices: Iterable[str] = (),
        when_stored: Callable[[], Awaitable[None]] | None = None,
    ) -> web.StreamResponse:
        """Roll out a change as a version of `source`, even if the client leaves."""
        backend = self._backend
        rollout = SettingsRollout(
            backend.operations, backend.clock, self._deployer, app, source, options
        )
        try:
            await rollout.begin(change)
        except UnconfirmedRisks as error:
            stream = await call.stream("application/json")
            await stream.json(DeployEvent(unconfirmed=error.risks))
            return stream.response
        if when_stored is not None:
            await when_stored()
        stream = await call.stream("application/json")

        async def send(event: DeployEvent) -> None:
            with suppress(ConnectionError):
                await stream.json(event)

        for notice in notices:
            await send(DeployEvent(notice=notice))
        await rollout.run(send, partial(self._verdicts.send_verified, timeout=options.timeout))
        return stream.response
