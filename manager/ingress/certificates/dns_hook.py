"""Runs the operator's program that sets and removes the TXT records of DNS-01.

Its arguments are those of lego's and Traefik's `exec` provider, so that their scripts work.
"""

import asyncio
import socket
from typing import Literal

from shoal.common.aio.child_processes import child_process
from shoal.model.errors import FailedPrecondition

TIMEOUT_SECONDS = 600
_KEPT_OUTPUT = 500


def record_name(name: str) -> str:
    """Return the TXT record's name, which a domain shares with its wildcard."""
    return f"_acme-challenge.{name.removeprefix('*.')}."


async def run_dns_hook(
    program: str, action: Literal["present", "cleanup"], name: str, value: str
) -> None:
    """Run the hook; on failure, raise FailedPrecondition with its last output."""
    what = f"the DNS hook `{program} {action}` on {socket.gethostname()}"
    output = b""
    try:
        async with (
            asyncio.timeout(TIMEOUT_SECONDS),
            child_process(
                *(program, action, record_name(name), value),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
            ) as process,
        ):
            while process.stdout is not None and (chunk := await process.stdout.read(1 << 16)):
                output = (output + chunk)[-_KEPT_OUTPUT:]
            status = await process.wait()
    except TimeoutError as error:
        raise FailedPrecondition(f"{what} did not finish within {TIMEOUT_SECONDS} s") from error
    except OSError as error:
        raise FailedPrecondition(
            f"{what} cannot be started: {error.strerror}; every manager needs it as an"
            " executable file, a script with `#!` and Unix line ends"
        ) from error
    if status:
        said = " ".join(output.decode(errors="replace").split()) or "no output"
        raise FailedPrecondition(f"{what} exited with status {status}: {said}")
