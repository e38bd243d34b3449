"""Handles the leader's requests to poll a repository, or to deploy one of its commits."""

import asyncio

from aiohttp import web

from agent.api.heartbeats import heartbeats
from agent.engine.engine import Engine
from agent.git.jobs import run_git_job
from agent.git.output import JobOutput
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import git_routes
from shoal.model.git.jobs import GitJob


class GitJobHandlers:
    """The handler over `agent.git`."""

    def __init__(self, engine: Engine, clock: Clock) -> None:
        self._engine = engine
        self._clock = clock

    @handles(git_routes.GIT_JOB)
    async def run(self, call: Call) -> web.StreamResponse:
        job = await call.body(GitJob)
        changed = asyncio.Event()
        output = JobOutput(job, self._clock, changed.set)
        stream = await call.stream("application/json")
        async with heartbeats(stream, output.take, changed):
            result = await run_git_job(self._engine, job, output)
        await stream.json(output.last_event(result))
        return stream.response
