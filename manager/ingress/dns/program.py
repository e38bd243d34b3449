"""The child process that calls a DNS provider: reads an `Order`, and prints an `Outcome`.

The libraries take more memory than the manager should keep. Before the outcome, the process
prints a newline for each step of progress.
"""

import logging
import os
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import dns.exception
import dns.flags
import dns.message
import dns.query
import dns.rdatatype
import msgspec

from manager.ingress.dns import zone_jobs
from manager.ingress.dns.providers.client import Client
from manager.ingress.dns.providers.timer import Timer
from manager.ingress.dns.settings import parse_server
from manager.ingress.dns.zone_jobs import Order, Outcome, Poll, Preview, Sync, Test
from shoal.model.api.dns import Provider

_POLL_SECONDS, _QUERY_SECONDS = 10.0, 2.0


def carry_out(order: Order, timer: Timer | None = None) -> Outcome:
    if isinstance(order.job, Poll):
        return _poll(order.job)
    client = _client_class(Provider(order.access.provider))(order.access, timer or Timer())
    try:
        match order.job:
            case Test():
                client.test()
                return Outcome(ttl=client.ttl)
            case Preview(wish):
                return zone_jobs.preview(client, wish)
            case Sync(wish, suspects):
                return zone_jobs.sync(client, wish, suspects)
    except zone_jobs.ProviderFailed as error:
        return zone_jobs.failed(error)


def _client_class(provider: Provider) -> type[Client]:
    """Import only the provider's own library."""
    match provider:
        case Provider.CLOUDFLARE:
            from manager.ingress.dns.providers.cloudflare import Cloudflare

            return Cloudflare
        case Provider.DESEC:
            from manager.ingress.dns.providers.desec import Desec

            return Desec
        case Provider.DIGITALOCEAN:
            from manager.ingress.dns.providers.digitalocean import DigitalOcean

            return DigitalOcean
        case Provider.HETZNER:
            from manager.ingress.dns.providers.hetzner import Hetzner

            return Hetzner
        case Provider.RFC2136:
            from manager.ingress.dns.providers.rfc2136 import Rfc2136

            return Rfc2136


def _poll(poll: Poll) -> Outcome:
    deadline = time.monotonic() + _POLL_SECONDS
    with ThreadPoolExecutor(8) as pool:
        while True:
            found = pool.map(partial(_has_value, poll), poll.servers)
            answers = dict(zip(poll.servers, found, strict=True))
            confirmed = tuple(server for server, has in answers.items() if has)
            behind = tuple(server for server, has in answers.items() if has is False)
            if (confirmed and not behind) or time.monotonic() > deadline:
                return Outcome(confirmed=confirmed, behind=behind)
            time.sleep(1)


def _has_value(poll: Poll, server: str) -> bool | None:
    """Return None if the server is not reached, or does not answer for the zone."""
    host, port = parse_server(server)
    query = dns.message.make_query(poll.name, dns.rdatatype.TXT, flags=0)
    try:
        address = str(socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0][4][0])
        response, _ = dns.query.udp_with_fallback(query, address, _QUERY_SECONDS, port)
    except OSError, EOFError, dns.exception.DNSException:
        return None
    if not response.flags & dns.flags.AA:
        return None
    texts = (found for found in response.answer if found.rdtype == dns.rdatatype.TXT)
    return any(b"".join(each.strings) == poll.value.encode() for text in texts for each in text)


def main() -> None:
    logging.disable()  # the libraries log the bodies of responses
    if authorities := ssl.get_default_verify_paths().cafile:
        os.environ.setdefault("REQUESTS_CA_BUNDLE", authorities)
    os.environ["NETRC"] = os.devnull  # requests would replace the token with root's password
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=Order)
    timer = Timer(partial(os.write, sys.stdout.fileno(), b"\n"))
    sys.stdout.buffer.write(msgspec.json.encode(carry_out(order, timer)))


if __name__ == "__main__":
    main()
