"""Merges the nodes' streams of log pages into one, holding two pages of each at most."""

import asyncio
from collections.abc import AsyncIterator, Mapping

from shoal.model.ids import NodeID
from shoal.model.logs.search import LogPage


async def merged_history(
    queues: Mapping[NodeID, asyncio.Queue[LogPage]],
) -> AsyncIterator[LogPage]:
    """Yield the lines by time. As in each queue, only the last page has no `next`."""
    pages = {node: await queue.get() for node, queue in queues.items()}
    while True:
        stop = min(filter(None, (page.next for page in pages.values())), default="")
        due = [
            line for page in pages.values() for line in page.lines if line.time <= (stop or "~")
        ]
        due.sort(key=lambda line: line.time)
        warnings = sorted(warning for page in pages.values() for warning in page.warnings)
        yield LogPage(lines=tuple(due), next=stop, warnings=tuple(warnings))
        if not stop:
            return
        for node, page in pages.items():
            rest = tuple(line for line in page.lines if line.time > stop)
            if page.next == stop:
                new = await queues[node].get()
                pages[node] = LogPage(
                    lines=rest + new.lines, next=new.next, warnings=new.warnings
                )
            else:
                pages[node] = LogPage(lines=rest, next=page.next)
