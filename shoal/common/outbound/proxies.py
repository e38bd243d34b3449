"""Find the HTTP proxy for a URL: `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`. Pure.

The rules follow Go's, because users set these variables for Docker: `NO_PROXY` may contain
networks (`10.0.0.0/8`), and loopback never uses a proxy.
"""

import base64
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

import msgspec
from yarl import URL

from shoal.model.formats.numbers import parse_integer


class Proxy(msgspec.Struct, frozen=True, kw_only=True):
    """A proxy's URL, and the headers with its credentials."""

    url: URL
    headers: Mapping[str, str] = {}


def proxy_for(url: URL, environment: Mapping[str, str]) -> Proxy | None:
    """Return the proxy for a URL; None if the server is contacted directly."""
    given = proxy_variable(f"{url.scheme}_proxy", environment)
    no_proxy = proxy_variable("no_proxy", environment)
    if not given or bypasses_proxy(url.host or "", url.port or 0, no_proxy):
        return None
    proxy = URL(given if "://" in given else f"http://{given}")
    headers = {}
    if proxy.user is not None:
        pair = f"{proxy.user}:{proxy.password or ''}".encode()
        headers["Proxy-Authorization"] = f"Basic {base64.b64encode(pair).decode()}"
    return Proxy(url=proxy.with_user(None), headers=headers)


def proxy_variable(name: str, environment: Mapping[str, str]) -> str:
    """Return an environment variable that may be written in upper or lower case."""
    return environment.get(name.upper()) or environment.get(name, "")


def bypasses_proxy(host: str, port: int, no_proxy: str) -> bool:
    """Whether a server is contacted directly: it is this machine, or in `NO_PROXY`."""
    host = host.lower().rstrip(".")
    address = _parse_address(host)
    if host == "localhost" or (address is not None and address.is_loopback):
        return True
    for entry in no_proxy.lower().replace(",", " ").split():
        name, _, number = entry.rpartition(":")
        if number.isdecimal() and name and _parse_address(entry) is None:
            if parse_integer(number) != port:
                continue
            entry = name.strip("[]")
        if entry == "*" or _matches(host, entry):
            return True
    return False


def _matches(host: str, entry: str) -> bool:
    address = _parse_address(host)
    if address is not None:
        try:
            return address in ip_network(entry, strict=False)
        except ValueError, TypeError:
            return False
    suffix = entry.removeprefix("*")
    return host.endswith(suffix if suffix.startswith(".") else f".{suffix}") or host == suffix


def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(text)
    except ValueError:
        return None
