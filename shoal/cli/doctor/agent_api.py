"""Queries the checked host's agent, which may not be running."""

import json
from pathlib import Path
from typing import Any

from shoal.cli.doctor.finding import CheckedHost
from shoal.common.engine_http.blocking_client import try_get

_SECONDS = 5.0


def ask_agent(host: CheckedHost, path: str, seconds: float = _SECONDS) -> Any:
    """Return the JSON of a GET request; None if it fails."""
    body = try_get(Path(host.config.run) / "docker.sock", path, seconds)
    try:
        return None if body is None else json.loads(body)
    except ValueError:
        return None
