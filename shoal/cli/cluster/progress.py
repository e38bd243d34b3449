"""Shows one row of progress for each host, and runs a step on several hosts at once."""

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Protocol

from shoal.cli.apps.progress.display import Display, open_display
from shoal.common.aio.concurrent import run_all
from shoal.model.api.apps.deploys import Progress
from shoal.model.errors import ClusterError, FailedPrecondition

_HOSTS_AT_ONCE = 8  # sshd allows 10 sessions on the login to the manager


class _Named(Protocol):
    @property
    def name(self) -> str: ...


def add_progress_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--progress",
        choices=("auto", "plain"),
        default="auto",
        help="plain prints a line for each step (default: auto)",
    )


class HostProgress:
    """The rows of a command that works on hosts. `state` is one word, such as `Installing`."""

    def __init__(self, display: Display) -> None:
        self.display = display

    def step(self, host: str, state: str, detail: str = "") -> None:
        self.display.update(Progress(kind="host", name=host, state=state, detail=detail))

    def done(self, host: str, state: str, detail: str = "") -> None:
        row = Progress(kind="host", name=host, state=state, detail=detail, done=True)
        self.display.update(row)

    def failed(self, host: str) -> None:
        self.display.update(Progress(kind="host", name=host, state="Error", failed=True))

    @contextmanager
    def about(self, host: str) -> Iterator[None]:
        """Mark the host as failed if the block raises, and name it in the error."""
        try:
            yield
        except ClusterError as error:
            self.failed(host)
            if str(error).startswith(f"{host}: "):
                raise
            raise FailedPrecondition(f"{host}: {error}") from error

    async def on_each[H: _Named, T](
        self, hosts: Iterable[H], work: Callable[[H], Awaitable[T]]
    ) -> list[T]:
        """Run `work` for all hosts at once. If it fails for some, the others still finish.

        Raises:
            FailedPrecondition: with a line for each host that failed.
        """
        slots = asyncio.Semaphore(_HOSTS_AT_ONCE)

        async def attempt(host: H) -> T | ClusterError:
            try:
                async with slots:
                    with self.about(host.name):
                        return await work(host)
            except ClusterError as error:
                return error

        results = await run_all(attempt(host) for host in hosts)
        if errors := [str(result) for result in results if isinstance(result, ClusterError)]:
            raise FailedPrecondition("\n".join(errors))
        return [result for result in results if not isinstance(result, ClusterError)]


@contextmanager
def open_progress(title: str, mode: str) -> Iterator[HostProgress]:
    """Yield the rows for a value of `--progress`."""
    with open_display(title, mode) as display:
        yield HostProgress(display)
