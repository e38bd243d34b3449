"""Time the removal of a service on one host, from `service rm` until no container is left."""

import time
from typing import Any

from scripts.benchmarks.services import remove_service, start_service
from scripts.benchmarks.tools.host import one_host


def remove(replicas: int) -> dict[str, Any]:
    """Return the seconds that the removal of this many replicas takes."""
    with one_host() as host:
        start_service(host, replicas)
        began = time.monotonic()
        remove_service(host)
        seconds = time.monotonic() - began
    return {"replicas": replicas, "seconds": round(seconds, 3)}
