"""Checks what an admin enters for `shoal dns`. No error quotes a credential. Pure."""

import base64
import re
from urllib.parse import SplitResult, urlsplit

from msgspec import Struct

from shoal.model.api.dns import Provider, ZoneRequest
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import host_and_port, is_ip_address
from shoal.model.ingress.domain_label import parse_domain, port_number
from shoal.model.nodes.public_addresses import is_private

_ALGORITHMS = tuple(
    f"hmac-{name}" for name in ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
)
_TOKEN = re.compile(r"[!-~]{1,1024}")
_URL = re.compile(r"[!-~]{1,1000}")
_MAX_KEY_FILE = 8192
_KEY_LINE = re.compile(r"(?:(hmac-\w+):)?([\w.-]+):([\w+/=]+)", re.ASCII)
_KEY_FIELD = re.compile(r"""\b(key(?!:)|id|algorithm|secret)\b:?[ \t]*["']?([^\s"';{}]+)""")
_KEY_FORMS = (
    "give the output of `tsig-keygen NAME` or `keymgr -t NAME`, or one line"
    " ALGORITHM:NAME:SECRET"
)


class Access(Struct, frozen=True, kw_only=True):
    """All that a call of a zone's provider needs. A TSIG key is `ALGORITHM:NAME:SECRET`."""

    zone: str
    provider: str
    server: str
    credential: str


def parse_name(text: str) -> str:
    """Normalize a name, which may be a wildcard."""
    try:
        name = parse_domain(text)
    except ValueError as error:
        raise InvalidArgument(str(error)) from error
    if is_ip_address(name):
        raise InvalidArgument(f"{name} is an IP address: give a domain, such as example.com")
    return name


def parse_access(request: ZoneRequest) -> Access:
    zone = parse_name(request.zone)
    if zone.startswith("*."):
        raise InvalidArgument(f"a zone has no wildcard: connect {zone[2:]}, then add {zone}")
    if request.provider not in list(Provider):
        raise InvalidArgument(f"the provider must be one of {', '.join(Provider)}")
    typed = request.server.strip()
    if request.provider == Provider.RFC2136:
        server = host_and_port(*parse_server(typed))
        credential = _tsig_key(request.credential)
    else:
        server = _api_url(typed) if typed else ""
        if not _TOKEN.fullmatch(credential := request.credential.strip()):
            raise InvalidArgument("the API token must be one word of ASCII characters")
    return Access(zone=zone, provider=request.provider, server=server, credential=credential)


def parse_server(server: str) -> tuple[str, int]:
    """Parse `HOST[:PORT]`; also `HOST@PORT`, as name servers write it.

    >>> parse_server("[2001:db8::53]:5353"), parse_server("2001:db8::53")
    (('2001:db8::53', 5353), ('2001:db8::53', 53))
    """
    found = None if is_ip_address(server) else re.fullmatch(r"(.+)[:@](\d+)", server)
    host, port = found.groups() if found else (server, "53")
    host = host.removeprefix("[").removesuffix("]")
    try:
        if "*" in host:
            raise ValueError(host)  # noqa: TRY301 - as from the parsers
        return host if is_ip_address(host) else parse_domain(host), port_number(port)
    except ValueError as error:
        raise InvalidArgument(
            "rfc2136 needs the zone's primary name server: --server HOST[:PORT]"
        ) from error


def check_address_url(text: str) -> None:
    _split(text, "--address-from")


def shown_url(text: str) -> str:
    """Return a URL without its query, which may have a token."""
    return re.split(r"[?#]", text)[0]


def _split(text: str, flag: str) -> SplitResult:
    refusal = InvalidArgument(f"{flag} must be an http:// or https:// URL, without a user name")
    try:
        url = urlsplit(text)
        is_valid = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
    except ValueError as error:
        raise refusal from error
    if not is_valid or "@" in url.netloc or not _URL.fullmatch(text):
        raise refusal
    return url


def _api_url(text: str) -> str:
    url = _split(text, "for this provider, --server")
    host = url.hostname or ""
    is_near = is_ip_address(host) and (is_private(host) or host.startswith("127."))
    if url.query or url.fragment:
        raise InvalidArgument("the URL of --server must have no query")
    if url.scheme == "http" and not is_near and host not in ("localhost", "::1"):
        raise InvalidArgument("http:// would send the token unencrypted: use https://")
    return text.rstrip("/")


def _tsig_key(text: str) -> str:
    """Read a key in the format of BIND, Knot or `nsupdate -y`."""
    lines = (line.strip() for line in text[:_MAX_KEY_FILE].splitlines())
    body = "\n".join(line for line in lines if not line.startswith(("#", "//"))).strip()
    if found := _KEY_LINE.fullmatch(body):
        algorithm, name, secret = found[1] or "hmac-sha256", found[2], found[3]
    else:
        pairs = _KEY_FIELD.findall(body)
        fields = {("id" if key == "key" else key): value for key, value in pairs}
        if len(fields) != 3 or len(pairs) != 3:
            raise InvalidArgument(f"the key file must have exactly one TSIG key: {_KEY_FORMS}")
        algorithm, name, secret = fields["algorithm"].lower(), fields["id"], fields["secret"]
    if algorithm not in _ALGORITHMS:
        raise InvalidArgument(f"the key's algorithm must be one of {', '.join(_ALGORITHMS)}")
    try:
        base64.b64decode(secret, validate=True)
        return f"{algorithm}:{parse_domain(name)}:{secret}"
    except ValueError as error:
        raise InvalidArgument(
            f"the key's name is not a domain, or its secret is not Base64: {_KEY_FORMS}"
        ) from error
