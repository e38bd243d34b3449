"""Selects the host to connect to: flags, environment, default cluster, docker context."""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.client import DEFAULT_SOCKET
from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters, read_login_string
from shoal.common.host.tcp_hosts import DEFAULT_PORT
from shoal.model.access.token_format import (
    IN_VARIABLE,
    PASTED,
    TOKEN_VARIABLE,
    Token,
    TokenSource,
    parse_token,
)
from shoal.model.errors import InvalidArgument

_FORMS = "unix:///PATH, ssh://[USER@]HOST[:PORT][/SOCKET] or tcp://HOST[:PORT]"
_HOST = re.compile(r"[\w:][\w.:%-]*")


class UnixEndpoint(Struct, frozen=True, kw_only=True):
    """A local unix socket."""

    url: str
    path: str


class SshEndpoint(Struct, frozen=True, kw_only=True):
    """A host's socket over SSH; empty fields use `~/.ssh/config` and the default socket."""

    url: str
    host: str
    user: str
    port: int | None
    path: str
    is_docker: bool = False
    """Connect to the host's Docker Engine instead of Shoal."""
    identity_file: str | None = None
    """The key to try first, before the one that is saved for the host."""
    connect_seconds: int = 30
    spare_channels: int = 0
    """How many more connections to open in the background after the first."""


class TlsEndpoint(Struct, frozen=True, kw_only=True):
    """The API on TCP. `certificates` has `ca.pem`, `cert.pem` and `key.pem`."""

    url: str
    host: str
    port: int
    certificates: Path
    skip_verify: bool


class TokenEndpoint(Struct, frozen=True, kw_only=True):
    """The managers of a token or a login; the first of `addresses` that accepts it is used."""

    url: str
    token: Token
    addresses: tuple[tuple[str, int], ...]
    source: TokenSource = IN_VARIABLE
    saved: SavedCluster | None = None
    """The entry that `shoal login` has made for it."""


HostEndpoint = UnixEndpoint | SshEndpoint | TlsEndpoint
Endpoint = HostEndpoint | TokenEndpoint


def find_token(url: str, context: str, environment: Mapping[str, str]) -> TokenEndpoint | None:
    """Return the endpoint of `SHOAL_TOKEN`, unless a flag names another way to connect.

    It wins over `DOCKER_HOST`, which CI systems set for their own Docker. `-H tcp://HOST`
    replaces its addresses.
    """
    if context or TOKEN_VARIABLE not in environment:
        return None
    named = _parse(url.strip(), Path(), skip_verify=False) if url else None
    if isinstance(named, UnixEndpoint | SshEndpoint):
        return None
    token = parse_token(environment[TOKEN_VARIABLE])
    endpoint = token_endpoint(token, IN_VARIABLE, f"the cluster of {TOKEN_VARIABLE}")
    if isinstance(named, TlsEndpoint):
        has_port = url.strip().rstrip("/").endswith(f":{named.port}")
        address = named.host, named.port if has_port else token.port
        return replace(endpoint, addresses=(address,))
    return endpoint


def token_endpoint(token: Token, source: TokenSource, url: str) -> TokenEndpoint:
    addresses = tuple((host, token.port) for host in token.addresses)
    return TokenEndpoint(url=url, token=token, addresses=addresses, source=source)


def login_endpoint(cluster: SavedCluster, environment: Mapping[str, str]) -> TokenEndpoint:
    """Return the endpoint of a cluster that `shoal login` has saved."""
    source = PASTED._replace(place=f"the saved login to {cluster.name}")
    token = parse_token(read_login_string(cluster, environment), source)
    known = cluster.login.addresses if cluster.login else ()
    token = replace(token, addresses=tuple(dict.fromkeys((*known, *token.addresses))))
    return replace(token_endpoint(token, source, f"the cluster {cluster.name}"), saved=cluster)


def find_default_cluster(
    url: str, context: str, environment: Mapping[str, str]
) -> SavedCluster | None:
    """Return the default cluster, unless a flag or a variable names a host."""
    if url or context or environment.get("DOCKER_HOST") or environment.get("DOCKER_CONTEXT"):
        return None
    return SavedClusters.load(environment).default_cluster


def find_endpoint(url: str, context: str, environment: Mapping[str, str]) -> HostEndpoint:
    """Return the endpoint for the values of `-H` and `--context`, which may be empty."""
    config = DockerConfig.load(environment)
    if not url and not context:
        url = environment.get("DOCKER_HOST", "")
    if not url:
        context = context or environment.get("DOCKER_CONTEXT") or config.current_context
        if context not in ("", "default"):
            found = config.context(context)
            return _parse(found.host, found.certificates, skip_verify=found.skip_verify)
        url = environment.get("DOCKER_HOST") or f"unix://{DEFAULT_SOCKET}"
    certificates = Path(environment.get("DOCKER_CERT_PATH") or config.directory)
    return _parse(url.strip(), certificates, skip_verify=False)


def ssh_endpoint(destination: str, identity_file: str | None = None) -> SshEndpoint:
    """Parse `[USER@]HOST[:PORT]` or an `ssh://` URL. A bare IPv6 address needs no brackets.

    >>> ssh_endpoint(" pi@2001:db8::1").url
    'ssh://pi@[2001:db8::1]'
    """
    url = destination.strip()
    if "://" not in url:
        user, at, host = url.rpartition("@")
        if host.count(":") > 1 and not host.startswith("["):
            host = f"[{host}]"
        url = f"ssh://{quote(user, safe=':@')}{at}{host}"
    if url.lower().startswith("ssh://"):
        with suppress(InvalidArgument):
            if isinstance(endpoint := _parse(url, Path(), skip_verify=False), SshEndpoint):
                return replace(endpoint, identity_file=identity_file)
    shown = re.sub(r":[^/].*@", ":***@", destination)
    raise InvalidArgument(
        f"{shown!r} is not an SSH destination: write [USER@]HOST[:PORT], without a password"
    )


def _parse(url: str, certificates: Path, *, skip_verify: bool) -> HostEndpoint:
    if url.lower().startswith("unix://"):
        return UnixEndpoint(url=url, path=url[len("unix://") :] or DEFAULT_SOCKET)
    try:
        parts = urlsplit(url if "://" in url else f"tcp://{url}")
        host, port = parts.hostname or "", parts.port
    except ValueError as error:
        raise InvalidArgument(f"the host URL is not {_FORMS}: {error}") from error
    if parts.password is not None:
        raise InvalidArgument("the host URL cannot have a password: ssh prompts for it")
    path = unquote(parts.path).rstrip("/")
    if _HOST.fullmatch(host) and not parts.query and unquote(url).isprintable():
        if parts.scheme == "ssh":
            # Aliases in ~/.ssh/config are case-sensitive; `hostname` is in lower case.
            start = parts.netloc.lower().index(host.lower(), parts.netloc.rfind("@") + 1)
            alias, user = parts.netloc[start : start + len(host)], unquote(parts.username or "")
            return SshEndpoint(url=url, host=alias, user=user, port=port, path=path)
        if parts.scheme == "tcp" and not path and not parts.username:
            return TlsEndpoint(
                url=url,
                host=host,
                port=port or DEFAULT_PORT,
                certificates=certificates,
                skip_verify=skip_verify,
            )
    raise InvalidArgument(f"the host URL {url!r} is not {_FORMS}")
