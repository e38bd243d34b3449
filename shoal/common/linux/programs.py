"""Runs a program and returns its output. Blocking. `child_processes` has the asyncio form."""

import subprocess
from collections.abc import Sequence

import msgspec

NOBODY = 65534
"""The user and group of programs that need no rights, such as git and Traefik."""
_SECONDS = 10.0


class ProgramResult(msgspec.Struct, frozen=True):
    """Exit status and output of a program."""

    status: int
    output: str


def run_program(
    command: Sequence[str], stdin: str = "", *, seconds: float | None = _SECONDS
) -> ProgramResult:
    """Run a program in the calling thread's network namespace.

    The status is 127 if the program is missing and 124 if it did not end in time.
    """
    try:
        done = subprocess.run(
            list(command),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
    except FileNotFoundError:
        return ProgramResult(127, f"{command[0]}: not found")
    except subprocess.TimeoutExpired:
        return ProgramResult(124, f"{command[0]} did not finish within {seconds:.0f} s")
    return ProgramResult(done.returncode, (done.stdout + done.stderr).strip())
