"""Parses domains and the service label `shoal.ingress.host=DOMAIN[/PATH][:PORT],...`. Pure."""

import re

import msgspec

DOMAIN_LABEL = "shoal.ingress.host"
"""Service label (`DOMAIN[/PATH][:PORT],...`): The [ingress](docs/reference/ingress.md#domains)
routes these domains and paths to the service. Set by `x-shoal-domain` and `--domain`.
"""
TLS_PORT_LABEL = "shoal.ingress.tls-port"
"""Service label (`PORT`): The ingress uses TLS to this container port, without verifying the
certificate.
"""
REDIRECT_LABEL = "shoal.ingress.redirect-from"
"""Service label (`DOMAIN,...`): The ingress [redirects](docs/reference/ingress.md#redirects)
these domains to the service's first domain. Set by `x-shoal-redirect-from`.
"""
INGRESS_PORTS = (("tcp", 80), ("tcp", 443), ("udp", 443))
MAX_DOMAINS = 100
_MAX_NAME, _MAX_PORT = 253, 65535
_WORD = r"(?!-)[a-z0-9_-]{1,63}(?<!-)"
_NAME = re.compile(rf"(\*\.)?{_WORD}(\.{_WORD})*")
_PATH = re.compile(r"[A-Za-z0-9._~@+=/-]{0,500}")
_URL = re.compile(
    r"(?i:https?)://(?P<host>[^/?#]*?)(:(?P<port>[0-9]+))?(?P<path>/[^?#]*)?([?#].*)?"
)
_FORM = "use DOMAIN[/PATH][:CONTAINER_PORT], such as app.example.com or example.com/api:8080"
_REDIRECT_FORM = "list the domains to redirect, such as www.example.com"


class DomainRoute(msgspec.Struct, frozen=True):
    """A domain and path that route to a container port. Port 0 means the exposed port."""

    host: str
    path: str = ""
    port: int = 0

    @property
    def name(self) -> str:
        return self.host + self.path

    @property
    def text(self) -> str:
        """The route as an entry of the label."""
        return f"{self.name}:{self.port}" if self.port else self.name


def parse_pasted_route(text: str) -> DomainRoute:
    """Parse one entry of the label, or a URL from a browser; raises ValueError.

    >>> parse_pasted_route(" HTTPS://Bücher.Example.com.:443/shop/?page=2#top ").text
    'xn--bcher-kva.example.com/shop'
    """
    entry = text.strip()
    if url := _URL.fullmatch(entry):
        if url["port"] not in (None, "80", "443"):
            raise ValueError(
                f"the ingress serves only ports 80 and 443. For the container's port, {_FORM}"
            )
        entry = url["host"] + (url["path"] or "")
    if "@" in entry.partition("/")[0]:  # do not quote it: it may have a password
        raise ValueError(f"a domain cannot have a user name: {_FORM}")
    return _parse_entry(entry)


def parse_routes(text: str) -> tuple[DomainRoute, ...]:
    """Parse the label's value, or raise ValueError with a message for the user."""
    found: dict[tuple[str, str], DomainRoute] = {}
    for route in map(_parse_entry, _entries(text, _FORM)):
        if found.setdefault((route.host, route.path), route) != route:
            raise ValueError(f"{route.host}{route.path} is given with two ports: keep one")
    return tuple(found.values())


def parse_redirects(text: str) -> tuple[str, ...]:
    """Parse the domains or URLs of `REDIRECT_LABEL`; raises ValueError.

    >>> parse_redirects("WWW.example.com., https://old.example.com/")
    ('www.example.com', 'old.example.com')
    """
    routes = [parse_pasted_route(entry) for entry in _entries(text, _REDIRECT_FORM)]
    for route in routes:
        if route.path or route.port:
            raise ValueError(f"{route.text} has a path or a port: {_REDIRECT_FORM}")
        if route.host.startswith("*"):
            raise ValueError(f"{route.host} is a wildcard: {_REDIRECT_FORM}")
    return tuple(dict.fromkeys(route.host for route in routes))


def _entries(text: str, form: str) -> list[str]:
    entries = text.replace(",", " ").split()
    if not entries:
        raise ValueError(form)
    if len(entries) > MAX_DOMAINS:
        raise ValueError(f"at most {MAX_DOMAINS} domains are allowed, got {len(entries)}")
    return entries


def _parse_entry(entry: str) -> DomainRoute:
    address, colon, port = entry.partition(":")
    if "/" in port:
        raise ValueError(f"{entry!r} looks like a URL: {_FORM}")
    host, slash, path = address.partition("/")
    if not _PATH.fullmatch(path):
        raise ValueError(
            f"the path of {entry!r} may contain at most 500 letters, digits and ._~@+=/-"
        )
    return DomainRoute(
        parse_domain(host), (slash + path).rstrip("/"), port_number(port) if colon else 0
    )


def port_number(text: str) -> int:
    """Parse a TCP port; raises ValueError with a message for the user."""
    if not re.fullmatch(r"[0-9]{1,5}", text.strip()) or not 0 < int(text) <= _MAX_PORT:
        raise ValueError(f"{text!r} is not a valid port: use a number from 1 to {_MAX_PORT}")
    return int(text)


def parse_domain(text: str) -> str:
    """Normalize a domain to the form that browsers send. It may start with `*.`.

    >>> parse_domain("Bücher.Example.com.")
    'xn--bcher-kva.example.com'

    Raises:
        ValueError: the message is for the user.
    """
    name = text.strip().removesuffix(".").lower()
    if not name.isascii() and len(name) <= _MAX_NAME:
        # Python's own codec turns ß into ss, which is another domain. Imported here because
        # its tables take memory.
        import idna

        plain = name.removeprefix("*.")
        try:
            name = name.removesuffix(plain) + idna.encode(plain, uts46=True).decode()
        except UnicodeError as error:
            raise ValueError(f"{text!r} is not a valid domain: {error}") from error
    if len(name) > _MAX_NAME or not _NAME.fullmatch(name):
        raise ValueError(f"{text[:_MAX_NAME]!r} is not a valid domain, such as app.example.com")
    return name


def wildcard_of(name: str) -> str:
    """Return the wildcard that covers a domain."""
    return f"*.{name.partition('.')[2]}"
