"""Probes a service's URLs and published ports on the nodes, as a client would.

Connects only to nodes' IP addresses: no DNS lookups. Redirects are followed only within the
app's domains, on the same node.

A manager probes instead of the `shoal` command, because a laptop may be unable to reach the
nodes or to resolve a new domain.
"""

import asyncio
import os
import re
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from msgspec.structs import replace
from yarl import URL

from manager.ingress.probes.site_map import SiteMap
from manager.ingress.traefik_service import active_settings
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.cut_off_nodes import BrokenPaths
from manager.state.ip_versions import ip_version_of
from manager.state.service_steps import ServiceSteps
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import Clock
from shoal.common.deploy_checks.redirects import Redirects
from shoal.common.outbound.http_client import failure_reason
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.apps.versions import app_of
from shoal.model.defaults import ingress_ports, protocol_of
from shoal.model.formats.addresses import network_of
from shoal.model.ids import NetworkID
from shoal.model.ingress.answers import REDIRECT_LOOP
from shoal.model.ingress.delivery import MAINTENANCE_HEADER
from shoal.model.ingress.probes import PROBE_AGENT
from shoal.model.ingress.routes import routes_of, urls_of
from shoal.model.objects import Node, Service
from shoal.model.run_options import address_ports
from shoal.model.shoal_labels import LOCAL_ONLY, is_on
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState
from shoal.model.validate.macvlan_ipvlan import parent_of

_MAX_HOSTS = 10
_MAX_ADDRESSES = 10
_ANSWER_SECONDS = 15
_ROUTE_SECONDS = 2.0
"""Time allowed for nodes to load a changed route."""
_STATUS_LINE = re.compile(rb"HTTP/1\.\d ((\d{3})[ -~]{0,60})")
_TRAEFIK_CERTIFICATE = b"TRAEFIK DEFAULT CERT"
_MAINTENANCE = f"\r\n{MAINTENANCE_HEADER}:"
_TRAEFIK_NO_SERVER = b"no available server\n"
_TRAEFIK_NO_ROUTE = b"404 page not found\n"  # the default body of every Go server
_LOCATION = re.compile(r"\r\nlocation: *([^\r]+)", re.IGNORECASE)
_SET_COOKIE = re.compile(r"\r\nset-cookie: *([^\r]+)", re.IGNORECASE)
_LOOP_TO_HTTPS = (
    ": the ingress sends plain HTTP to this port. If the app redirects that to HTTPS, turn the"
    " redirect off, or name the port that it publishes as 443, as in DOMAIN:443"
)
_SHOWN_PATH = 100


ProbeService = Callable[[Service], Awaitable[list[Probe]]]


class ProbeTarget(NamedTuple):
    """A port on a node: probed with an HTTP request if it has a URL, else by connecting.

    `if_silent` explains a timeout that does not show that the service is broken. Without a
    `site`, no redirect is followed.
    """

    host: str
    ip: str
    port: int
    url: str = ""
    if_silent: str = ""
    site: SiteMap | None = None


class _Response(NamedTuple):
    """`line` is the status and its phrase, and `body` the beginning of an error's body."""

    status: int
    line: str
    head: str
    body: bytes
    has_default_certificate: bool


async def probe_service(view: View, clock: Clock, service: Service) -> list[Probe]:
    """Probe all URLs and ports, after waiting for a changed route to take effect."""
    app = app_of(service.spec.labels)
    changes = [  # another service's change can hand a route over
        member.updated_at
        for member in (service, *(view.services_of_app(app) if app else ()))
        if member.previous_spec is not None
        and routes_of(member.previous_spec) != routes_of(member.spec)
    ]
    if changes:
        age = (clock.now() - max(changes)).total_seconds()
        await asyncio.sleep(min(max(_ROUTE_SECONDS - age, 0), _ROUTE_SECONDS))
    targets = list(_targets(view, service))
    probes = await run_all(probe(target) for target in targets)
    ports = ingress_ports(service.endpoint.ports)
    addresses = [f"{port.published_port}/{protocol_of(port)}" for port in ports]
    return with_taken_ports(probes, addresses, _ready_nodes(view))


def with_taken_ports(
    probes: Sequence[Probe], addresses: Sequence[str], nodes: Sequence[Node]
) -> list[Probe]:
    """Mark published ports, such as `53/udp`, that another program has on a node.

    Nodes report those, so this also covers UDP, which cannot be probed.
    """
    taken = {
        (address, node.hostname): port.reason
        for node in nodes
        for port in node.taken_ports
        if (address := f"{port.port}/{port.protocol}") in addresses
    }
    if taken and not probes:  # so that one node's conflict is a warning, as with TCP
        probes = [
            Probe(address=address, host=node.hostname, outcome=ProbeOutcome.ANSWERED, detail="")
            for node in nodes[:_MAX_HOSTS]
            for address in addresses[:_MAX_ADDRESSES]
        ]
    return [found for found in probes if (found.address, found.host) not in taken] + [
        Probe(address=address, host=host, outcome=ProbeOutcome.UNREACHABLE, detail=reason)
        for (address, host), reason in taken.items()
    ]


def _ready_nodes(view: View) -> list[Node]:
    return [node for node in view.nodes() if counts_as_ready(view, node) and node.addr]


def _targets(view: View, service: Service) -> Iterator[ProbeTarget]:
    host_ports = {
        task.node_id: task.status.ports
        for task in view.tasks_of_service(service.id)
        if task.wanted and task.status.state is TaskState.RUNNING
    }
    urls = urls_of(service.spec) if active_settings(view) else ()
    cut_off = BrokenPaths(view).cut_off_from(service)  # their errors are not the service's
    nodes = [node for node in _ready_nodes(view) if node not in cut_off]
    nodes.sort(key=lambda node: (node.id not in host_ports, node.hostname))
    site = SiteMap(view, service)
    for node in nodes[:_MAX_HOSTS]:
        for url in urls[:_MAX_ADDRESSES]:
            port = 443 if url.startswith("https") else 80
            yield ProbeTarget(node.hostname, node.addr, port, url, site=site)
        if node.id in host_ports or not is_on(service.spec.labels, LOCAL_ONLY):
            ports = _open_at(node, service, host_ports.get(node.id, ()))
            numbers = sorted({port.published_port for port in ports if port.protocol == "tcp"})
            for number in numbers[:_MAX_ADDRESSES]:
                yield ProbeTarget(
                    node.hostname, node.addr, number, if_silent=_lost_reply(view, service, node)
                )


def _open_at(node: Node, service: Service, of_task: Sequence[PortConfig]) -> list[PortConfig]:
    """Return the ports that are open on the IP version of the node's address."""
    version = 6 if ":" in node.addr else 4
    meshed = ingress_ports(service.endpoint.ports)
    on_ipv4 = {port.target for port in address_ports(service.spec.labels)}
    return [
        *(port for port in meshed if ip_version_of(service.spec, port) in (0, version)),
        *(port for port in of_task if version == 4 or port.target_port not in on_ipv4),
    ]


def _lost_reply(view: View, service: Service, node: Node) -> str:
    # COMPAT(stored 0.5): A task from before 0.6 answers its macvlan network's subnet over the
    # wrong interface.
    attachments = service.spec.task_template.networks
    for network in filter(None, (view.network(NetworkID(a.target)) for a in attachments)):
        subnets = (network_of(pool.subnet) for pool in network.pools)
        if parent_of(network.spec) and any(ip_address(node.addr) in s for s in subnets):
            restart = ServiceSteps(view, service.spec).restart().command
            return (
                f"no response. Clients on {network.name} reach the service at its own IP"
                " address there. They reach its published ports only if its task has started"
                f" on Shoal 0.6 or later: `{restart}`"
            )
    return ""


async def probe(target: ProbeTarget) -> Probe:
    address = target.url or f"{target.port}/tcp"
    found = Probe(address=address, host=target.host, outcome=ProbeOutcome.ANSWERED)
    try:
        async with awake_timeout(_ANSWER_SECONDS):
            if target.url:
                return await _visit(target, found)
            _, writer = await asyncio.open_connection(target.ip, target.port)
            writer.transport.abort()
            return found
    except ConnectionError as error:
        detail = os.strerror(error.errno).lower() if error.errno else "connection closed"
    except (OSError, EOFError, asyncio.LimitOverrunError) as error:
        detail = failure_reason(error)
        if target.if_silent and isinstance(error, TimeoutError):
            return replace(found, outcome=ProbeOutcome.DOUBTFUL, detail=target.if_silent)
    return replace(found, outcome=ProbeOutcome.UNREACHABLE, detail=detail)


async def _visit(target: ProbeTarget, found: Probe) -> Probe:
    """Request the URL, and follow its redirects. Return `found` with the last response."""
    url, site = URL(target.url.replace("://*.", "://shoal-probe.")), target.site
    redirects = Redirects(url, lambda next_url: site is not None and site.serves(next_url))
    first = last = await _request(target, url)
    while last is not None and redirects.follow(
        last.status,
        next(iter(_LOCATION.findall(last.head)), ""),
        _SET_COOKIE.findall(last.head),
    ):
        last = await _request(target, redirects.url, redirects.cookies)
    if first is None or last is None:
        detail = "the response is not HTTP"
        return replace(found, outcome=ProbeOutcome.UNREACHABLE, detail=detail)
    if redirects.is_loop:
        advice = _LOOP_TO_HTTPS if url.scheme == "https" and redirects.url == url else ""
        detail = f"{first.line}, a redirect loop{advice}"
        return replace(
            found, outcome=ProbeOutcome.DOUBTFUL, detail=detail, status=REDIRECT_LOOP
        )
    is_refused = site is not None and site.is_refusal(redirects.url, last.status, last.body)
    outcome, detail = ProbeOutcome.ANSWERED if is_refused else _outcome(last), last.line
    if last is not first:  # the query may hold a token
        place = f"{redirects.url.raw_host}{redirects.url.raw_path[:_SHOWN_PATH]}"
        detail += f" after a redirect to {place}"
        if outcome is ProbeOutcome.BAD_GATEWAY:  # this URL's own task has responded
            outcome = ProbeOutcome.DOUBTFUL
    if outcome is ProbeOutcome.ANSWERED and first.has_default_certificate:
        outcome, detail = ProbeOutcome.DOUBTFUL, "no certificate for this name"
    return replace(
        found, outcome=outcome, detail=detail, status=last.status, is_refused=is_refused
    )


async def _request(target: ProbeTarget, url: URL, cookies: str = "") -> _Response | None:
    """Send one GET to the target's node. Return None if the response is not HTTP."""
    tls = None
    if url.scheme == "https":  # certificate trust is reported separately
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    has_own_scheme = target.url.startswith(f"{url.scheme}://")
    port = target.port if has_own_scheme else url.port
    reader, writer = await asyncio.open_connection(
        target.ip, port, ssl=tls, server_hostname=url.raw_host if tls else None
    )
    try:
        certificate = writer.get_extra_info("ssl_object").getpeercert(True) if tls else b""
        cookie_line = f"Cookie: {cookies}\r\n" if cookies else ""
        writer.write(
            f"GET {url.raw_path_qs} HTTP/1.1\r\nHost: {url.raw_authority}\r\n"
            f"User-Agent: {PROBE_AGENT}\r\nAccept: */*\r\n{cookie_line}"
            "Connection: close\r\n\r\n".encode()
        )
        return await _read_response(reader, certificate)
    finally:
        writer.transport.abort()


async def _read_response(reader: asyncio.StreamReader, certificate: bytes) -> _Response | None:
    while line := _STATUS_LINE.match(head := await reader.readuntil(b"\r\n\r\n")):
        if (status := int(line[2])) >= 200:  # 103 Early Hints precede the response
            body = await reader.read(64) if 400 <= status < 500 or status == 503 else b""
            is_default = _TRAEFIK_CERTIFICATE in certificate
            return _Response(status, line[1].decode(), head.decode("latin-1"), body, is_default)
    return None


def _outcome(response: _Response) -> ProbeOutcome:
    status, body = response.status, response.body
    is_maintenance = status == 503 and _MAINTENANCE in response.head
    if status in (502, 504) or body == _TRAEFIK_NO_SERVER or is_maintenance:
        return ProbeOutcome.BAD_GATEWAY
    if status >= 500 or body == _TRAEFIK_NO_ROUTE:
        return ProbeOutcome.DOUBTFUL
    return ProbeOutcome.ANSWERED
