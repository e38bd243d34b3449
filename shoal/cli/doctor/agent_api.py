"""Asks the agent of the checked host, which may not run."""

import contextlib
import json
import socket
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from shoal.cli.doctor.finding import CheckedHost

_SECONDS = 5.0


def ask_agent(host: CheckedHost, path: str) -> Any:
    """Return the JSON of a GET request; None if it fails."""
    connection = HTTPConnection("docker", timeout=_SECONDS)
    with contextlib.closing(socket.socket(socket.AF_UNIX)) as connection.sock:
        connection.sock.settimeout(_SECONDS)
        try:
            connection.sock.connect(str(Path(host.config.run) / "docker.sock"))
            connection.request("GET", path)
            with connection.getresponse() as answer:
                return json.load(answer) if answer.status == HTTPStatus.OK else None
        except (OSError, HTTPException, ValueError):
            return None
