"""Announces a rollout's downtime to its client before anything is written."""

from aiohttp import web

from shoal.common.engine_http.call import Call, Stream
from shoal.model.api.apps.deploys import DeployEvent, Verdict
from shoal.model.api.apps.status import AppStatus
from shoal.model.apps.warnings import ChangeWarning
from shoal.model.errors import ClusterError, Unavailable


class EarlyNotices:
    """The event stream of one request. It starts early only if there is downtime to announce.

    So a refusal has its HTTP status, unless the write itself fails after an announcement.
    """

    def __init__(self, call: Call) -> None:
        self._call = call
        self._stream: Stream | None = None

    async def stream(self) -> Stream:
        if self._stream is None:
            self._stream = await self._call.stream("application/json")
        return self._stream

    async def announce(self, notice: ChangeWarning) -> None:
        await (await self.stream()).json(DeployEvent.of(notice))

    async def refuse(self, error: ClusterError) -> web.StreamResponse:
        """Raise the error, or end a started stream with it.

        `Unavailable` ends the stream without a verdict, so that the client repeats the request.
        """
        if self._stream is None:
            raise error
        if not isinstance(error, Unavailable):
            status = AppStatus(name=self._call.parts["app"])
            verdict = Verdict(succeeded=False, changed=False, summary=str(error), status=status)
            await self._stream.json(DeployEvent(verdict=verdict))
        return self._stream.response
