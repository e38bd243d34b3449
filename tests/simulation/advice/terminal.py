"""Runs the real `shoal` command against a simulated manager, in virtual time."""

import asyncio
import contextvars
import io
import json
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import ExitStack, chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import AsyncMock, patch

from shoal.cli import confirmation
from shoal.cli.__main__ import main
from shoal.cli.client import command
from shoal.common.engine_http.client import Streams
from shoal.common.engine_http.unix_client import UnixClient
from shoal.model.api.routes.docker_routes import INFO, REGISTRY_LOGIN
from shoal.model.api.routes.shoal_routes import MANAGER_INFO
from tests.advice import Done
from tests.e2e.host_registry import LOGIN

Connect = Callable[[], Awaitable[Streams]]
_PATIENCE_SECONDS = 200
"""Then the user interrupts a command."""


class _Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


async def run_shoal(
    words: Sequence[str], typed: str, directory: Path, connect: Connect
) -> Done:
    """Run one command; `typed` answers its prompts.

    Nothing else may use the standard streams meanwhile.
    """
    output, loop = io.StringIO(), asyncio.get_running_loop()
    home = str(directory.with_name("home"))
    environment = {"HOME": home, "PATH": "", "DOCKER_HOST": f"unix://{home}/simulated.sock"}
    with ExitStack() as stack:
        for context in (
            chdir(directory),
            redirect_stdout(output),
            redirect_stderr(output),
            patch.object(sys, "stdin", _Keyboard() if typed else io.StringIO()),
            patch("getpass.getpass", lambda _prompt: typed),
            patch.object(confirmation, "ask", AsyncMock(return_value=typed)),
            patch.dict(os.environ, environment, clear=True),
            patch.object(command, "open_socket", lambda _: io.BytesIO()),
            patch.object(UnixClient, "_open", lambda _: _through_agent(connect)),
            patch.object(loop, "add_signal_handler", lambda *_: None),
        ):
            stack.enter_context(context)
        return Done(await _main_on_this_loop(words), output.getvalue())


async def _main_on_this_loop(words: Sequence[str]) -> int:
    """`main` starts an event loop. It gets a thread, which hands that work to this loop.

    Only one of the two threads runs at a time, so the run stays deterministic.
    """
    asked, answered = SimpleQueue[Any](), SimpleQueue[asyncio.Task[int]]()

    def hand_over(work: Coroutine[Any, Any, int]) -> int:
        asked.put((work, contextvars.copy_context()))
        return answered.get().result()

    def run() -> None:
        try:
            asked.put(main(words))
        except SystemExit as end:
            asked.put(end.code)
        except BaseException as error:  # noqa: BLE001 - the test raises it
            asked.put(error)

    with patch.object(asyncio, "run", hand_over):
        threading.Thread(target=run, daemon=True).start()
        while isinstance(result := asked.get(), tuple):
            task = asyncio.get_running_loop().create_task(result[0], context=result[1])
            asyncio.get_running_loop().call_later(_PATIENCE_SECONDS, task.cancel)
            await asyncio.wait([task])
            answered.put(task)
    if isinstance(result, BaseException):
        raise result
    return result


async def _through_agent(connect: Connect) -> Streams:
    """Add the two routes that a manager's agent serves itself."""
    reader, writer = await connect()
    write = writer.write

    def route(request: bytes) -> None:
        if not request.startswith(f"POST {REGISTRY_LOGIN.path()} ".encode()):
            info, own = (f"GET {one.path()} ".encode() for one in (INFO, MANAGER_INFO))
            return write(request.replace(info, own))
        login = json.loads(request.partition(b"\r\n\r\n")[2])
        status = 200 if (login["username"], login["password"]) == LOGIN else 401
        return reader.feed_data(b"HTTP/1.1 %d -\r\nContent-Length: 2\r\n\r\n{}" % status)

    writer.write = route
    return reader, writer
