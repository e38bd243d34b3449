"""Reads the log of a service, or of one of its tasks, line by line."""

import re
from collections.abc import AsyncIterator
from typing import NamedTuple

from shoal.cli.apps.targets import node_names, service_spec
from shoal.cli.client.api import Client, Query
from shoal.common.engine_http.frames import SYSTEM_ERROR
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.api.apps import ServiceStatus
from shoal.model.api.shoal_routes import LOG_SEARCH
from shoal.model.errors import NotFound, Unavailable
from shoal.model.logs.search import MAX_LIMIT, LogPage

_PREFIX = re.compile(rb"(\S+) \S*com\.docker\.swarm\.task\.id=(\w+)\S* ")
_NODE_FAILURE = re.compile(r"(?:^|, )node (\w+) is not available: ")
_QUERY = {"stdout": "1", "stderr": "1", "timestamps": "1", "details": "1"}


class LogLine(NamedTuple):
    """A log line without its newline; a long line's continuation has no task or timestamp."""

    task_id: str
    timestamp: bytes
    text: bytes


async def read_log(
    client: Client, service: ServiceStatus, query: Query, task_id: str = ""
) -> AsyncIterator[list[LogLine]]:
    """Stream log lines. Raise Unavailable at the end if a node's logs are missing."""
    container = (await service_spec(client, service)).task_template.container_spec
    splitter = LineSplitter(terminal=container is not None and container.tty)
    path = f"/tasks/{task_id}/logs" if task_id else f"/services/{service.id}/logs"
    async with client.stream("GET", path, query={**_QUERY, **query}) as chunks:
        async for chunk in chunks:
            lines = list(splitter.feed(chunk))
            yield [_parse(line) for stream, line in lines if stream != SYSTEM_ERROR]
            if lines and lines[-1][0] == SYSTEM_ERROR:
                reasons = lines[-1][1].decode(errors="replace").split("reasons: ", 1)[-1]
                raise Unavailable(await _missing_lines(client, service, reasons.strip()))
    yield [_parse(line) for _, line in splitter.last_line()]


async def _missing_lines(client: Client, service: ServiceStatus, reasons: str) -> str:
    """Reword Swarm's error like the warnings of a log search: a line for each node, by name."""
    _, *parts = _NODE_FAILURE.split(reasons)
    if not parts:
        return f"logs of {service.name} are missing: {reasons}"
    names = await node_names(client)
    return "\n".join(
        f"Lines of {names.get(node) or node} are missing: {reason}"
        for node, reason in zip(parts[::2], parts[1::2], strict=True)
    )


async def read_kept_logs(
    client: Client, selection: Query, since: str
) -> AsyncIterator[LogPage]:
    """Yield the logs of the exited or removed tasks of a `service` or `app`, oldest first."""
    query = {**selection, "ended": "1", "limit": str(MAX_LIMIT)}
    after = since or "1"
    while after:
        try:
            page = await client.get(LOG_SEARCH.path(), LogPage, query={**query, "after": after})
        except NotFound:
            return  # older versions do not retain logs
        yield page
        after = page.next


def _parse(line: bytes) -> LogLine:
    line = line.removesuffix(b"\n").removesuffix(b"\r")
    prefix = _PREFIX.match(line)
    if prefix is None:
        return LogLine("", b"", line)
    return LogLine(prefix[2].decode(), prefix[1], line[prefix.end() :])
