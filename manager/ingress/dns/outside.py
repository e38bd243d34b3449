"""The calls outside the cluster: to a zone's provider, and to the URL of `--address-from`."""

import asyncio
import socket
import sys
from asyncio.subprocess import Process
from collections import defaultdict
from contextlib import nullcontext
from ipaddress import ip_address

import aiohttp
import msgspec
from yarl import URL

from manager.ingress.dns.settings import Access, shown_url
from manager.ingress.dns.zone_jobs import Job, Order, Outcome, Poll
from manager.store.encryption import Sealer
from shoal.common.aio.child_processes import child_process
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.common.outbound.http_client import (
    failure_reason,
    public_tls_context,
    read_small_body,
    send_request,
)
from shoal.common.outbound.sandbox_uplink import uplink_refusal
from shoal.model.api.dns import Provider
from shoal.model.errors import ClusterError
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ingress.dns_records import DnsZone, Lookup
from shoal.model.nodes.public_addresses import is_private

_SILENT_SECONDS = 30.0
_CALL_SECONDS = 1800.0  # also a provider that lists without end is given up
_PROGRAM = (sys.executable, "-P", "-W", "ignore", "-m", "manager.ingress.dns.program")
_API_HOSTS: dict[str, str] = {
    Provider.CLOUDFLARE: "api.cloudflare.com",
    Provider.DESEC: "desec.io",
    Provider.DIGITALOCEAN: "api.digitalocean.com",
    Provider.HETZNER: "api.hetzner.cloud",
}
_LOOKUP_TIMEOUT = aiohttp.ClientTimeout(total=10)


def access_of(zone: DnsZone, sealer: Sealer) -> Access:
    credential = sealer.open(zone.sealed_credential, zone.id).decode()
    return Access(
        zone=zone.name, provider=zone.provider, server=zone.server, credential=credential
    )


class DnsOutside:
    """Makes one call at a time to the provider of each zone. Errors are part of the results."""

    def __init__(self) -> None:
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def call(self, access: Access, job: Job) -> Outcome:
        """Run a job in a child process, which gets the credential on its standard input."""
        where = access.server or access.provider
        if not access.server and (why := await uplink_refusal(_API_HOSTS[access.provider])):
            return Outcome(error=f"cannot reach {where}: {why}")
        async with nullcontext() if isinstance(job, Poll) else self._locks[access.zone]:
            return await self._run(access, job, where)

    async def _run(self, access: Access, job: Job, where: str) -> Outcome:
        pipe, whole_call = asyncio.subprocess.PIPE, asyncio.timeout(_CALL_SECONDS)
        try:
            async with (
                whole_call,
                child_process(*_PROGRAM, stdin=pipe, stdout=pipe, stderr=pipe) as process,
            ):
                output, said = await _communicate(process, Order(access, job))
        except TimeoutError:
            if whole_call.expired():
                return Outcome(error=f"{where} did not finish within {_CALL_SECONDS:.0f} s")
            return Outcome(error=f"{where} did not answer within {_SILENT_SECONDS:.0f} s")
        except OSError as error:
            return Outcome(error=f"cannot start the process that calls {where}: {error}")
        if process.returncode:
            from shoal.common.masked_text import TextMask  # not needed by an idle manager

            last = said.decode(errors="replace").strip().rpartition("\n")[2]
            secret = access.credential.rpartition(":")[2] or access.credential
            last = TextMask({secret: "***"}, everywhere=True).apply(last)
            ended = f"the process that calls {where} ended with status {process.returncode}"
            return Outcome(error=printable(f"{ended}: {last}" if last else ended))
        return msgspec.json.decode(output, type=Outcome)

    async def look_up(self, url: str) -> Lookup:
        """Return the public IP address that a URL responds with."""
        try:
            try:
                text = await _get(URL(url), socket.AF_INET)  # a router translates only IPv4
            except aiohttp.ClientConnectorDNSError:
                text = await _get(URL(url), socket.AF_UNSPEC)
        except (aiohttp.ClientError, OSError, ValueError, ClusterError) as error:
            reason = failure_reason(error).replace(url, shown_url(url))
            return Lookup(
                error=printable(f"{shown_url(url)} failed: {reason.partition('?')[0]}")
            )
        if not is_ip_address(text) or "%" in text:
            return Lookup(error=f"{shown_url(url)} must respond with only an IP address")
        ip = ip_address(text)
        is_local = ip.is_loopback or ip.is_link_local or ip.is_unspecified or is_private(text)
        if is_local or ip.is_multicast or ip.is_reserved or getattr(ip, "ipv4_mapped", None):
            return Lookup(error=f"{shown_url(url)} responds with {ip}, which is not public")
        return Lookup(str(ip))


async def _communicate(process: Process, order: Order) -> tuple[bytes, bytes]:
    """Return a process's output and errors; raises `TimeoutError` once it makes no progress."""
    assert process.stdin and process.stdout and process.stderr  # noqa: S101, PT018 - pipes
    output = bytearray()
    process.stdin.write(msgspec.json.encode(order))
    process.stdin.close()
    async with asyncio.timeout(_SILENT_SECONDS) as silence, asyncio.TaskGroup() as group:
        said = group.create_task(process.stderr.read())
        while chunk := await process.stdout.read(1 << 16):
            output += chunk
            silence.reschedule(monotonic() + _SILENT_SECONDS)
        await process.wait()
    return bytes(output), said.result()


async def _get(url: URL, family: socket.AddressFamily) -> str:
    """A proxy is not used, because the server would see its address."""
    trust = await asyncio.to_thread(public_tls_context) if url.scheme == "https" else True
    connector = aiohttp.TCPConnector(family=family, ssl=trust)
    async with (
        aiohttp.ClientSession(connector=connector, timeout=_LOOKUP_TIMEOUT) as session,
        await send_request(
            session, "GET", url, {"Accept": "text/plain"}, use_proxy=False
        ) as response,
    ):
        if response.status != 200:
            raise aiohttp.ClientError(f"status {response.status}")
        return (await read_small_body(response, 1024)).decode(errors="replace").strip()
