"""Reads logs: through the search of all nodes, or one task's as `docker` does."""

import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

from shoal.cli.apps.targets import Replica
from shoal.cli.client.api import Client
from shoal.cli.client.json_lines import json_lines
from shoal.cli.client.service_specs import service_spec
from shoal.common.engine_http.frames import SYSTEM_ERROR
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.api.missing_answers import LINES, MissingAnswer
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import LOG_SEARCH
from shoal.model.errors import Unavailable
from shoal.model.logs.search import MAX_LIMIT, LogPage

_PREFIX = re.compile(rb"(\S+) \S*com\.docker\.swarm\.task\.id=(\w+)\S* ")
_QUERY = {"stdout": "1", "stderr": "1", "timestamps": "1", "details": "1"}


class LogLine(NamedTuple):
    """A log line without its newline; a long line's continuation has no task or timestamp."""

    task_id: str
    timestamp: bytes
    text: bytes


async def read_log(
    client: Client, service: ServiceStatus, query: Mapping[str, str], replica: Replica
) -> AsyncIterator[list[LogLine]]:
    """Stream a task's log lines. Raise Unavailable at the end if its node does not respond."""
    container = (await service_spec(client, service)).task_template.container_spec
    splitter = LineSplitter(terminal=container is not None and container.tty)
    path = f"/tasks/{replica.task_id}/logs"
    async with client.stream("GET", path, query={**_QUERY, **query}) as chunks:
        async for chunk in chunks:
            lines = list(splitter.feed(chunk))
            yield [_parse(line) for stream, line in lines if stream != SYSTEM_ERROR]
            if lines and lines[-1][0] == SYSTEM_ERROR:
                missing = MissingAnswer(LINES, replica.host, _reason(lines[-1][1]))
                raise Unavailable(str(missing))
    yield [_parse(line) for _, line in splitter.last_line()]


def _reason(swarm_error: bytes) -> str:
    """Return why a node's logs are missing, from the sentence with which Swarm ends a log."""
    return swarm_error.decode(errors="replace").split(" is not available: ", 1)[-1].strip()


async def search_logs(
    client: Client,
    query: Sequence[tuple[str, str]],
    after: str,
    *,
    follow: bool,
    route: Route = LOG_SEARCH,
) -> AsyncIterator[LogPage]:
    """Yield all matching lines by time, up to a page without `next`; then, maybe, new ones."""
    words = [*query, ("whole", "1"), ("limit", str(MAX_LIMIT)), ("after", after)]
    if follow:
        words.append(("follow", "1"))
    async with (
        client.stream("GET", route.path(), query=words) as chunks,
        aclosing(json_lines(chunks, LogPage, silence=None)) as pages,
    ):
        is_complete = False
        async for page in pages:
            is_complete = not (follow or page.next)
            yield page
    if not is_complete:
        raise Unavailable(f"the manager at {client.url} has stopped responding")


def _parse(line: bytes) -> LogLine:
    line = line.removesuffix(b"\n").removesuffix(b"\r")
    prefix = _PREFIX.match(line)
    if prefix is None:
        return LogLine("", b"", line)
    return LogLine(prefix[2].decode(), prefix[1], line[prefix.end() :])
