"""Names in Traefik's configuration that managers and agents share during a canary. Pure."""

import re
from enum import StrEnum


class Side(StrEnum):
    """A version behind a route; `AGAIN` is the old one, answering a GET that failed on new."""

    OLD = "old"
    NEW = "new"
    AGAIN = "again"


_COUNTED = re.compile(r"(old|new|again)~.*\.([\w-]+)@file")


def side_backend(side: Side, backend: str, service_name: str) -> str:
    """Return the name of the Traefik service whose counters belong to one side."""
    return f"{side}~{backend}.{service_name}"


def side_of(traefik_service: str) -> tuple[str, Side] | None:
    """Return the service name and side for the `service` label of one of Traefik's metrics.

    None for all other backends, including those of previews and probes.
    """
    found = _COUNTED.fullmatch(traefik_service)
    return (found[2], Side(found[1])) if found else None


def probe_path(service_name: str, side: Side) -> str:
    """Return the path on Traefik's loopback address that leads to one side's URL."""
    return f"/probe/{service_name}/{side}"
