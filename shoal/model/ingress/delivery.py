"""What managers send to a host that runs Traefik. Pure.

It travels among the host's secrets: those are sent as differences, are never written to disk,
and mean nothing to agents of earlier versions. Each certificate is a secret of its own, so that
a change of routes does not send them again.
"""

import msgspec

from shoal.model.ingress.traefik_options import Options

ROUTING_ID = "ingress/routing"
LOCAL_ENTRY_POINT, LOCAL_PORT = "local", 8082
"""On Traefik's loopback address: for the agent, and for Traefik's own requests to services."""


class Routing(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the secret `ROUTING_ID`.

    Attributes:
        on: False for a Traefik that is still stopping after `shoal ingress off`.
        http: the section `http` of Traefik's dynamic configuration.
        backends: the addresses and ports on the gateway network that Traefik may connect to.
        certificates: ids of the secrets that each have a `KeyPair`.
        default_certificate: which of them is for clients that send no host name.
        challenges: responses to HTTP-01 challenges, by token.
        held: backends without a task whose requests wait for one, each with its URL scheme.
            Agents before 0.3 answer 503.
    """

    on: bool = True
    http: Options = {}
    backends: frozenset[tuple[str, int]] = frozenset()
    certificates: tuple[str, ...] = ()
    default_certificate: int | None = None
    challenges: dict[str, str] = {}
    held: dict[str, str] = {}
