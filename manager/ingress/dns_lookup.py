"""Resolves a domain as the manager's host does."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address

_DNS_SECONDS = 3.0

Resolve = Callable[[str], Awaitable[set[str]]]


async def resolve_addresses(name: str) -> set[str]:
    """Return the IP addresses of a domain; none if the lookup fails."""
    try:
        async with asyncio.timeout(_DNS_SECONDS):
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:  # a timeout is an OSError
        return set()
    return {str(ip_address(address[0])) for *_, address in found}
