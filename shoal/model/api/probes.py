"""`POST /shoal/v1/services/ID/probe`: whether a service answers at its addresses.

A manager asks, because a laptop may not reach the hosts' own addresses, and a new host name
may not be in the DNS yet. The response is a list of `Probe`.
"""

from enum import StrEnum

from shoal.model.formats.json_names import SwarmJSON

PROBE_PATH = "/shoal/v1/services/{id}/probe"


class ProbeOutcome(StrEnum):
    """`DOUBTFUL` is a server error, or what the proxy also says without a route."""

    ANSWERED = "answered"
    DOUBTFUL = "doubtful"
    BAD_GATEWAY = "bad-gateway"
    UNREACHABLE = "unreachable"


class Probe(SwarmJSON, frozen=True, kw_only=True):
    """What one host has answered for `address`, which is a URL or `PORT/tcp`."""

    address: str
    host: str
    outcome: ProbeOutcome
    detail: str = ""
