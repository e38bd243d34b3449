"""The address of a repository on a git server. Pure."""

import posixpath
import re
from typing import NamedTuple
from urllib.parse import unquote

from shoal.model.errors import InvalidArgument

_USER = r"(?:(?P<user>\w[\w.+%~-]*)@)?"
_HOST = r"(?P<host>\w[\w.-]*|\[[0-9a-fA-F:.]+\])"
_URL = re.compile(
    rf"(?P<scheme>ssh|https?|git)://{_USER}{_HOST}(?::(?P<port>\d{{1,5}}))?(?P<path>/[^?#]+)",
    re.ASCII,
)
_SCP_FORM = re.compile(rf"{_USER}{_HOST}:(?!//)(?P<path>[^:-].*)", re.ASCII)
_PORTS = {"ssh": 22, "http": 80, "https": 443, "git": 9418}


class Server(NamedTuple):
    """What a credential is valid for. An IPv6 `host` has no brackets."""

    scheme: str
    host: str
    port: int


class Address(NamedTuple):
    """A URL that git can only take for a repository on the network."""

    url: str
    server: Server
    user: str
    path: str

    def join(self, url: str) -> Address:
        """Return the address of a submodule.

        >>> parse_address("git@example.com:acme/shop.git").join("../lib.git").url
        'git@example.com:acme/lib.git'
        """
        if url.startswith(("./", "../")):
            url = self.url.removesuffix(self.path) + posixpath.normpath(f"{self.path}/{url}")
        return parse_address(url)


def parse_address(url: str) -> Address:
    """Read an SSH, HTTP(S) or git URL. The error does not quote it: it may have a password."""
    found = _URL.fullmatch(url) or _SCP_FORM.fullmatch(url)
    if found is None or not url.isprintable() or _hides_host(found):
        raise InvalidArgument(
            "a repository's URL must be git@HOST:PATH, ssh://git@HOST[:PORT]/PATH or"
            " https://HOST[:PORT]/PATH, without a password"
        )
    scheme, port = found.groupdict().get("scheme", "ssh"), found.groupdict().get("port")
    server = Server(scheme, found["host"].strip("[]").lower(), int(port or _PORTS[scheme]))
    return Address(url, server, found["user"] or "", found["path"])


def _hides_host(found: re.Match[str]) -> bool:
    """Git decodes other URLs before it splits them, and takes any `@[` for the host's start."""
    is_ssh = not found.string.startswith(("http://", "https://"))
    return is_ssh and ("%" in (found["user"] or "") or "@[" in unquote(found["path"]))
