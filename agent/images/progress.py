"""Reports the progress of pulls and pushes."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import override

from agent.images.image import Progress
from shoal.model.errors import ClusterError

EXTRACTING = "Extracting"


async def run_with_progress[T](
    work: Callable[[Callable[[Progress], None]], Coroutine[None, None, T]],
    report: Callable[[Progress], Coroutine[None, None, None]],
) -> T:
    """Run `work`, passing all its progress steps to `report` in order before finishing."""
    steps: asyncio.Queue[Progress | None] = asyncio.Queue()

    async def report_all() -> None:
        while (step := await steps.get()) is not None:
            await report(step)

    async with asyncio.TaskGroup() as group:
        reporting = group.create_task(report_all())
        try:
            return await work(steps.put_nowait)
        except ClusterError as error:
            failure = error
        finally:
            steps.put_nowait(None)
    await reporting
    raise failure


class PullProgress:
    """Totals an image pull's progress for a task's message. Retries are not counted twice."""

    def __init__(self) -> None:
        self._layers: dict[str, int] = {}
        self._extracted: dict[str, int] = {}
        self._unpacked = 0

    def add(self, step: Progress) -> None:
        """Add a step of the pull."""
        sizes = self._extracted if step.status == EXTRACTING else self._layers
        sizes[step.layer] = max(sizes.get(step.layer, 0), step.current)
        self._unpacked += step.status == "Pull complete"

    @override
    def __str__(self) -> str:
        size = sum(self._layers.values()) / 1e6
        extracted = sum(self._extracted.values()) / 1e6
        text = f"{size:.1f} MB of its image downloaded, {self._unpacked} layers unpacked"
        return f"{text}, {extracted:.1f} MB extracted" if extracted else text


def wait_reporter(
    registry: str, on_progress: Callable[[Progress], None]
) -> Callable[[float], None]:
    """Return a callback that reports delays caused by a registry's rate limit."""

    def on_wait(seconds: float) -> None:
        limits = f"{registry} limits requests"
        on_progress(Progress(status=f"Waiting for {seconds:.0f} s: {limits}"))

    return on_wait


async def wait_for_retry(
    seconds: float, layer: str, on_progress: Callable[[Progress], None]
) -> None:
    """Wait before the next attempt for a layer, and report the remaining seconds."""
    while seconds > 0:
        shown = max(1, round(seconds))
        unit = "second" if shown == 1 else "seconds"
        on_progress(Progress(status=f"Retrying in {shown} {unit}", layer=layer))
        await asyncio.sleep(min(seconds, 1.0))
        seconds -= 1.0
