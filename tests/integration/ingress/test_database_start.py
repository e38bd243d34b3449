"""When a database without a health check has finished its first start, with real processes."""

import os
import signal
import subprocess
import sys

import pytest

from agent.engine.tasks.database_start import database_listens

pytestmark = pytest.mark.root

SERVER = """
import socket, sys, time
server = socket.socket(socket.AF_UNIX if sys.argv[1] == "socket" else socket.AF_INET)
server.bind("\\0database" if sys.argv[1] == "socket" else (sys.argv[1], 0))
if sys.argv[2] == "listens":
    server.listen()
print(flush=True)
time.sleep(60)
"""


@pytest.mark.parametrize(
    ("address", "state", "script", "is_ready"),
    [
        ("0.0.0.0", "starts", 'exec "$@"', False),
        ("socket", "listens", '"$@"; true', False),
        ("socket", "listens", 'exec "$@"', True),
        ("0.0.0.0", "listens", '"$@"; true', True),
    ],
)
def test_temporary_server_of_a_script_is_not_the_database(address, state, script, is_ready):
    server = (sys.executable, "-c", SERVER, address, state)
    words = ("unshare", "--net", "sh", "-c", script, "sh", *server)
    with subprocess.Popen(words, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert process.stdout.readline()
            assert database_listens(process.pid) is is_ready
        finally:
            os.killpg(process.pid, signal.SIGKILL)
