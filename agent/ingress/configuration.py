"""Traefik's flags, and the file with its routes and certificates. Pure."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from shoal.model.ingress.certificates import CHALLENGE_PATH, KeyPair
from shoal.model.ingress.delivery import LOCAL_ENTRY_POINT, LOCAL_PORT, Routing
from shoal.model.ingress.routes import HTTP, HTTPS, NO_SERVICE, OWN_TLS
from shoal.model.ingress.traefik_options import Options

DIRECTORY = "/run/ingress"
CHALLENGE_PORT = 8083
HOLD_PORT = 18084
VERSION_PATH = "/api/version"
_DIAL, _IDLE = "2s", "250ms"
FLAGS = (
    f"--entrypoints.{HTTP}.address=:80",
    f"--entrypoints.{HTTPS}.address=:443",
    f"--entrypoints.{HTTPS}.http3=true",
    f"--entrypoints.{LOCAL_ENTRY_POINT}.address=127.0.0.1:{LOCAL_PORT}",
    f"--entrypoints.{LOCAL_ENTRY_POINT}.forwardedheaders.insecure=true",
    f"--providers.file.directory={DIRECTORY}",
    "--providers.providersthrottleduration=10ms",
    "--api.dashboard=false",
    "--global.checknewversion=false",
    "--log.nocolor=true",
    # A request for a task on a lost host soon tries another task.
    f"--serverstransport.forwardingtimeouts.dialtimeout={_DIAL}",
    # A stopping task waits for idle connections too. And Traefik closes them before common
    # servers do, which would fail a request that is just being sent.
    f"--serverstransport.forwardingtimeouts.idleconntimeout={_IDLE}",
)
_TIMEOUTS = "transport.respondingtimeouts"
LONG_UPLOAD_FLAGS = tuple(
    f"--entrypoints.{name}.{_TIMEOUTS}.readtimeout=6h" for name in (HTTP, HTTPS)
)
"""With these, `stalled_clients` does the job of Traefik's 60 s."""
_METRICS = "--metrics.prometheus"
_METRICS_FLAGS = (
    f"{_METRICS}.entrypoint={LOCAL_ENTRY_POINT}",
    # Routers count each request once, also one that is retried or that a middleware refuses.
    f"{_METRICS}.addrouterslabels=true",
    f"{_METRICS}.addserviceslabels=false",
    f"{_METRICS}.addentrypointslabels=false",
)
_ABOVE_ALL_LABELS = 10**15
_TOKEN = re.compile(r"[A-Za-z0-9_.=-]+")
_NOT_PLAIN = re.compile(r"[^ -~]|\{(?=\{)")


class Configuration(msgspec.Struct, frozen=True):
    """A file for Traefik; once that is loaded, the local entry point has a route to `probe`."""

    content: bytes
    probe: str


def flags_with(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return all flags; the user's replace those of the same name, and whole groups.

    The groups are the flags for metrics, and the timeouts for clients.
    """
    given = {each.partition("=")[0].lower() for each in arguments}
    flags: tuple[str, ...] = FLAGS
    if not any(_METRICS in name for name in given):
        flags += _METRICS_FLAGS
    if not any(_TIMEOUTS in name for name in given):
        flags += LONG_UPLOAD_FLAGS
    return (*(each for each in flags if each.partition("=")[0] not in given), *arguments)


def configuration_of(
    routing: Routing,
    certificates: Sequence[KeyPair],
    default: KeyPair,
    *,
    stopping: bool = False,
) -> Configuration:
    """Return the file. If `stopping`, each response tells the client to connect anew."""
    routers, services, middlewares = (
        dict(routing.http.get(section, {}))
        for section in ("routers", "services", "middlewares")
    )
    services |= _held_backends(routing)
    middlewares["close"] = {"headers": {"customResponseHeaders": {"Connection": "close"}}}
    if stopping:
        for name, router in routers.items():
            routers[name] = router | {"middlewares": ["close", *router.get("middlewares", ())]}
    responder = {"url": f"http://127.0.0.1:{CHALLENGE_PORT}"}
    services["challenges"] = {"loadBalancer": {"servers": [responder]}}
    # Only the cluster's own tokens: an app may answer challenges itself, as mail servers do.
    for number, token in enumerate(filter(_TOKEN.fullmatch, sorted(routing.challenges))):
        routers[f"challenge-{number}"] = _router(HTTP, CHALLENGE_PATH + token, "challenges")
    routers["version"] = _router(LOCAL_ENTRY_POINT, VERSION_PATH, "api@internal")
    file: Options = {
        "http": {"routers": routers, "services": services, "middlewares": middlewares}
    }
    if transports := _own_tls_transports(services):
        file["http"]["serversTransports"] = transports
    if routing.default_certificate is not None:
        default = certificates[routing.default_certificate]
    first, *pairs = (
        {"certFile": one.chain, "keyFile": one.key} for one in (default, *certificates)
    )
    file["tls"] = {"stores": {"default": {"defaultCertificate": first}}}
    if pairs:
        file["tls"]["certificates"] = pairs
    probe = f"/loaded/{hashlib.sha256(msgspec.json.encode(file)).hexdigest()}"
    routers["loaded"] = _router(LOCAL_ENTRY_POINT, probe, NO_SERVICE)
    return Configuration(_as_yaml(file), probe)


def _own_tls_transports(services: Options) -> Options:
    """Return the transports to tasks with a certificate of their own, which is not verified.

    The managers name the tasks' addresses, as they do for plain HTTP.
    """
    names = (
        service.get("loadBalancer", {}).get("serversTransport") for service in services.values()
    )
    return {
        name: {
            "insecureSkipVerify": True,
            "serverName": name.removeprefix(OWN_TLS).removeprefix("*."),
            "forwardingTimeouts": {"dialTimeout": _DIAL, "idleConnTimeout": _IDLE},
        }
        for name in filter(None, names)
    }


def hold_addresses(backends: Iterable[str]) -> dict[str, str]:
    """Return the backends' loopback addresses, which stay the same after an agent's restart.

    Backends whose addresses collide get none: a request must never reach another backend.
    """
    found = {name: _hold_address(name) for name in backends}
    uses = Counter(found.values())
    return {name: address for name, address in found.items() if uses[address] == 1}


def _hold_address(backend: str) -> str:
    first, second, third = hashlib.sha256(backend.encode()).digest()[:3]
    return f"127.{1 + first % 254}.{second}.{third}"


def _held_backends(routing: Routing) -> Options:
    """Return the held backends with the agent as their server; it answers no health check."""
    services = routing.http.get("services", {})
    found: Options = {}
    for name, address in hold_addresses(services if routing.held else ()).items():
        if scheme := routing.held.get(name):
            balancer = dict(services[name]["loadBalancer"])
            balancer.pop("healthCheck", None)
            servers = [{"url": f"{scheme}://{address}:{HOLD_PORT}"}]
            found[name] = {"loadBalancer": balancer | {"servers": servers}}
    return found


def with_servers_of(newer: Routing, older: Routing) -> Routing:
    """Return the older routes, leading to the tasks of the newer ones."""
    services, present = dict(older.http.get("services", {})), newer.http.get("services", {})
    for name, service in services.items():
        if "loadBalancer" in service:
            balancer = {k: v for k, v in service["loadBalancer"].items() if k != "servers"}
            if servers := present.get(name, {}).get("loadBalancer", {}).get("servers"):
                balancer["servers"] = servers
            services[name] = service | {"loadBalancer": balancer}
    http = older.http | {"services": services}
    return msgspec.structs.replace(older, http=http, backends=newer.backends, held=newer.held)


def _router(entry_point: str, path: str, service: str) -> Options:
    return {
        "entryPoints": [entry_point],
        "rule": f"Path(`{path}`)",
        "priority": _ABOVE_ALL_LABELS,
        "service": service,
    }


def _as_yaml(file: Options) -> bytes:
    """Return YAML without `{{`, because Traefik runs the file as a Go template first.

    JSON is YAML, except for some characters outside ASCII. It has these and `{{` only within
    strings, where they can be escaped.
    """
    text = msgspec.json.encode(file).decode()
    return _NOT_PLAIN.sub(lambda found: f"\\U{ord(found[0]):08x}", text).encode()
