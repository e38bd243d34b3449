"""The program in the test's container: prints one line of JSON, then serves until it is killed.

It runs on the host's Python, and uses only the standard library:

    python -I -S probe_program.py PORT [NAME]
"""

import json
import os
import socket
import sys
import time
from collections.abc import Callable

GREETING = b"shoal self-test\n"
DIRECTORY = "/replaced"


def _error_of(action: Callable[[], object]) -> str:
    try:
        action()
    except OSError as error:
        return str(error)
    return ""


def _apparmor_label() -> str:
    try:
        with open("/proc/self/attr/apparmor/current", encoding="utf-8") as label:
            return label.read().strip().partition(" (")[0]
    except OSError:  # the kernel has no AppArmor
        return ""


def main(port: str, name: str = "") -> None:
    servers: list[socket.socket] = []
    report = {
        "files": os.listdir(DIRECTORY),
        "label": _apparmor_label(),
        "listen": _error_of(lambda: servers.append(socket.create_server(("", int(port))))),
        "resolve": name and _error_of(lambda: socket.gethostbyname(name)),
    }
    os.write(1, f"{json.dumps(report)}\n".encode())
    while servers:
        with servers[0].accept()[0] as connection:
            connection.sendall(GREETING)
    time.sleep(3600)


if __name__ == "__main__":
    main(*sys.argv[1:])
