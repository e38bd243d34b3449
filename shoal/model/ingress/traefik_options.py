"""The options that `traefik.http.*` labels may set, and their types. Pure.

Traefik rejects a whole configuration file for one unknown option or one wrongly typed value. So
only options in these tables are written to the file; a test passes all of them to Traefik.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_network
from typing import Any

from shoal.model.formats.numbers import parse_bool
from shoal.model.formats.units import parse_duration
from shoal.model.ingress.domain_label import parse_domain, port_number

Options = dict[str, Any]
"""Part of Traefik's dynamic configuration, as in its files."""
Parse = Callable[[str], object]
Schema = Mapping[str, "Parse | Schema | str"]
"""Maps an option to its parser, its nested options, or an error message that rejects it."""

ANY_NAME = "NAME"
"""A schema key that the user chooses, such as a header name."""
MAX_VALUE = 65536
_KEY = re.compile(r"[A-Za-z0-9_-]{1,200}")
_DOMAIN = re.compile(r"domains\[([0-9]{1,3})\]", re.IGNORECASE)
_SWITCHES = frozenset({"tls", "sticky", "cookie", "compress", "contentType"})
"""Groups of options that `=true` turns on with their defaults."""


def boolean(text: str) -> bool:
    value = parse_bool(text.strip().lower())
    if value is None:
        raise ValueError(f"expected true or false, not {text!r}")
    return value


def integer(text: str) -> int:
    if not re.fullmatch(r"-?[0-9]{1,15}", text.strip()):
        raise ValueError(f"expected a whole number of at most 15 digits, not {text!r}")
    return int(text)


def duration(text: str) -> str:
    """Parse a duration; a plain number means seconds."""
    text = text.strip()
    return f"{parse_duration(text + 's' if text.isdigit() else text)}ns"


def _flush_interval(text: str) -> str:
    """Parse a duration; a negative one means "flush immediately"."""
    amount = text.strip().removeprefix("-")
    return text.strip().removesuffix(amount) + duration(amount)


def _networks(text: str) -> list[str]:
    return [str(ip_network(cidr, strict=False)) for cidr in strings(text)]


def strings(text: str) -> list[str]:
    found = [item.strip() for item in text.split(",") if item.strip()]
    if not found:
        raise ValueError("give at least one value, or remove the label")
    return found


def _users(text: str) -> list[str]:
    users = strings(text)
    if not all(re.fullmatch(r"[^:]+:[^:]+", user) for user in users):
        raise ValueError(
            "give NAME:HASH as `htpasswd -nB NAME` prints it; in a compose file, write $$ for $"
        )
    return users


def _domains(text: str) -> list[str]:
    return [parse_domain(name) for name in strings(text)]


def _one_of(*words: str) -> Parse:
    def parse(text: str) -> str:
        if text.strip().lower() not in words:
            raise ValueError(f"give {' or '.join(words)}, not {text!r}")
        return text.strip().lower()

    return parse


def _all(parse: Parse, names: str) -> dict[str, Parse]:
    return dict.fromkeys(names.split(), parse)


_HEADERS: Schema = {ANY_NAME: str}
_NO_FILES = "the ingress cannot read your files"
_AUTH: Schema = {
    **_all(str, "realm headerField"),
    "removeHeader": boolean,
    "usersFile": f"{_NO_FILES}: list the users in the option `users`",
}
_IP_STRATEGY: Schema = {**_all(integer, "depth ipv6Subnet"), "excludedIPs": _networks}
_IP_LIST: Schema = {"sourceRange": _networks, "ipStrategy": _IP_STRATEGY}
_SOURCE: Schema = {"ipStrategy": _IP_STRATEGY, "requestHeaderName": str, "requestHost": boolean}

_ROUTER: Schema = {
    **_all(str.strip, "rule service"),
    **_all(strings, "entryPoints middlewares"),
    "priority": integer,
    "ruleSyntax": _one_of("v2", "v3", "default"),
    "observability": _all(boolean, "accessLogs metrics tracing"),
    "tls": {
        "certResolver": str,
        "options": _one_of("default"),
        "domains": {ANY_NAME: _all(_domains, "main sans")},
    },
}
_LOAD_BALANCER: Schema = {
    "server": {
        "port": port_number,
        "scheme": _one_of("http", "https", "h2c"),
        "url": str.strip,
        "weight": integer,
        "preservePath": boolean,
    },
    "passHostHeader": boolean,
    "strategy": _one_of("wrr", "p2c", "hrw", "leasttime"),
    "responseForwarding": {"flushInterval": _flush_interval},
    "sticky": {
        "cookie": {
            **_all(str, "name path domain"),
            **_all(boolean, "secure httpOnly"),
            "sameSite": _one_of("none", "lax", "strict"),
            "maxAge": integer,
        }
    },
    "healthCheck": {
        **_all(str, "scheme mode path method hostname"),
        **_all(duration, "interval unhealthyInterval timeout"),
        "status": integer,
        "port": port_number,
        "followRedirects": boolean,
        "headers": _HEADERS,
    },
    "passiveHealthCheck": {"failureWindow": duration, "maxFailedAttempts": integer},
    "serversTransport": f"{_NO_FILES} to define one: remove the label",
}
_HEADERS_MIDDLEWARE: Schema = {
    "customRequestHeaders": _HEADERS,
    "customResponseHeaders": _HEADERS,
    "sslProxyHeaders": _HEADERS,
    **_all(integer, "accessControlMaxAge stsSeconds"),
    **_all(
        strings,
        "accessControlAllowHeaders accessControlAllowMethods accessControlAllowOriginList"
        " accessControlAllowOriginListRegex accessControlExposeHeaders allowedHosts"
        " hostsProxyHeaders",
    ),
    **_all(
        boolean,
        "accessControlAllowCredentials addVaryHeader stsIncludeSubdomains stsPreload"
        " forceSTSHeader frameDeny contentTypeNosniff browserXssFilter isDevelopment"
        " sslRedirect sslTemporaryRedirect sslForceHost",
    ),
    **_all(
        str,
        "customFrameOptionsValue customBrowserXSSValue contentSecurityPolicy publicKey sslHost"
        " contentSecurityPolicyReportOnly referrerPolicy permissionsPolicy featurePolicy",
    ),
}
_MIDDLEWARE: Schema = {
    "addPrefix": {"prefix": str},
    "basicAuth": {**_AUTH, "users": _users},
    "buffering": {
        **_all(integer, "maxRequestBodyBytes memRequestBodyBytes"),
        **_all(integer, "maxResponseBodyBytes memResponseBodyBytes"),
        "retryExpression": str,
    },
    "chain": {"middlewares": strings},
    "circuitBreaker": {
        **_all(duration, "checkPeriod fallbackDuration recoveryDuration"),
        "expression": str,
        "responseCode": integer,
    },
    "compress": {
        **_all(strings, "excludedContentTypes includedContentTypes encodings"),
        "minResponseBodyBytes": integer,
        "defaultEncoding": str,
    },
    "contentType": {"autoDetect": boolean},
    "digestAuth": {**_AUTH, "users": strings},
    "errors": {
        **_all(str.strip, "service query"),
        "status": strings,
        "statusRewrites": {ANY_NAME: integer},
    },
    "forwardAuth": {
        **_all(str.strip, "address authResponseHeadersRegex headerField"),
        **_all(strings, "authResponseHeaders authRequestHeaders addAuthCookiesToResponse"),
        **_all(boolean, "trustForwardHeader forwardBody"),
        **_all(boolean, "preserveLocationHeader preserveRequestMethod"),
        **_all(integer, "maxBodySize maxResponseBodySize"),
        "tls": {"insecureSkipVerify": boolean},
    },
    "grpcWeb": {"allowOrigins": strings},
    "headers": _HEADERS_MIDDLEWARE,
    "inFlightReq": {"amount": integer, "sourceCriterion": _SOURCE},
    "ipAllowList": {**_IP_LIST, "rejectStatusCode": integer},
    "ipWhiteList": _IP_LIST,
    "plugin": "the ingress loads no plugins: use one of Traefik's own middlewares",
    "rateLimit": {
        **_all(integer, "average burst"),
        "period": duration,
        "sourceCriterion": _SOURCE,
    },
    "redirectRegex": {**_all(str, "regex replacement"), "permanent": boolean},
    "redirectScheme": {**_all(str.strip, "scheme port"), "permanent": boolean},
    "replacePath": {"path": str},
    "replacePathRegex": _all(str, "regex replacement"),
    "retry": {"attempts": integer, "initialInterval": duration},
    "stripPrefix": {"prefixes": strings, "forceSlash": boolean},
    "stripPrefixRegex": {"regex": strings},
}
ALLOW_LISTS = ("ipAllowList", "ipWhiteList")
NOBODY = "255.255.255.255/32"
"""A range that contains no client."""
REQUIRED = {
    "addPrefix": "prefix",
    # without it, Traefik 3.7.1 panics and never loads another configuration
    "basicAuth": "users",
    "circuitBreaker": "expression",
    "digestAuth": "users",
    "errors": "service",
    "forwardAuth": "address",
    "ipAllowList": "sourceRange",
    "ipWhiteList": "sourceRange",
    "redirectRegex": "regex",
    "redirectScheme": "scheme",
    "retry": "attempts",
}
"""The required option of each middleware."""
_HTTP_ONLY = "the ingress routes HTTP only: publish the port instead"
_PROVIDER: Schema = {"network": str, "lbswarm": boolean}
"""Labels for Traefik's Docker and Swarm providers: accepted, but ignored by the ingress."""

LABELS: Schema = {
    "enable": boolean,
    "docker": _PROVIDER,
    "swarm": _PROVIDER,
    "tcp": _HTTP_ONLY,
    "udp": _HTTP_ONLY,
    "tls": "the ingress keeps the certificates: see `shoal ingress --help`",
    "frontend": "this label is Traefik 1's: use traefik.http.routers.NAME.rule",
    "http": {
        "routers": {ANY_NAME: _ROUTER},
        "services": {ANY_NAME: {"loadBalancer": _LOAD_BALANCER}},
        "middlewares": {ANY_NAME: _MIDDLEWARE},
    },
}
"""The schema of `traefik.*` labels. Other top-level names are ignored, as in Traefik."""


def set_option(options: Options, words: Sequence[str], text: str) -> None:
    """Apply one label; `words` are the parts of its name after `traefik`.

    Raises:
        ValueError: the message is for the user, and `options` are unchanged.
    """
    if len(text) > MAX_VALUE:
        raise ValueError(f"a value may have {MAX_VALUE} characters, not {len(text)}")
    if "║" in text:
        raise ValueError("the character ║ is reserved by Traefik: remove it")
    path, entry = _look_up(_DOMAIN.sub(r"domains.\1", ".".join(words)).split("."))
    if callable(entry):
        value = entry(text)
    elif path[-1] not in _SWITCHES or len(path) < 4 or path[-2] == "forwardAuth":
        raise ValueError(f"the label's name must continue with one of {_choices(entry)}")
    elif text.strip() and not boolean(text):
        return
    else:
        value = {}
    for key in path[:-1]:
        options = options.setdefault(key, {})
    options.setdefault(path[-1], value)


def _look_up(words: Sequence[str]) -> tuple[list[str], Parse | Schema]:
    """Return a label's path in Traefik's spelling, and its schema entry."""
    path: list[str] = []
    entry: Parse | Schema = LABELS
    for word in words:
        if callable(entry):
            raise ValueError(f"the label's name must end with {path[-1].lower()}")  # noqa: TRY004
        key = next((option for option in entry if option.lower() == word.lower()), ANY_NAME)
        if key not in entry:
            raise ValueError(f"there is no option {word!r} here: use one of {_choices(entry)}")
        if not _KEY.fullmatch(word):
            raise ValueError(
                f"{word!r} is not a valid name: use up to 200 letters, digits, - and _"
            )
        below = entry[key]
        if isinstance(below, str):
            raise ValueError(below)  # noqa: TRY004
        path.append(word.lower() if key == ANY_NAME else key)
        entry = below
    return path, entry


def _choices(schema: Schema) -> str:
    return ", ".join(sorted(key for key, below in schema.items() if not isinstance(below, str)))
