"""A person is asked on the controlling terminal, also if the command's input is a pipe."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, fcntl, sys, termios
from shoal.cli.consent import NO_CONSENT, ask_for_consent
from shoal.model.apps.risks import RiskyChange
fcntl.ioctl(int(sys.argv[1]), termios.TIOCSCTTY, 0)
risk = RiskyChange(kind="database-password", service="db", message="the password changes")
asyncio.run(ask_for_consent([risk], NO_CONSENT))
"""


@pytest.mark.parametrize(
    ("typed", "is_watched", "status"),
    [(b"y\n", True, 0), (b"n\n", True, 1), (b"y\n", False, 1)],
)
def test_answer_comes_from_the_terminal_and_never_from_the_pipe(typed, is_watched, status):
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, typed)
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM, str(terminal)],
            input=b"y\n",
            stdout=terminal if is_watched else subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=[terminal],
            start_new_session=True,
            timeout=60,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert done.returncode == status, done.stderr
    assert (b"Continue? [y/N]" in done.stderr) == is_watched
    assert (b"--accept database-password" in done.stderr) != is_watched
