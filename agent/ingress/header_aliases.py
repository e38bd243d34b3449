"""Keeps a visitor from sending a trusted header under another spelling. Pure.

CGI, WSGI and PHP turn a header's name into a variable, so an app cannot tell `Remote-User`
from its *aliases* `Remote_User` and `Remote.User`. Some CGI servers treat all punctuation so.
Traefik replaces only the exact name. Its option `aliasHeadersStrategy` is of no use here,
because it also deletes headers such as `api_key`, for all apps.
"""

import itertools
import re
from collections.abc import Iterable, Iterator
from http import HTTPStatus

from agent.ingress.health_url import fixed_answer
from shoal.model.ingress.delivery import ABOVE_ALL_LABELS, LOCAL_ENTRY_POINT, LOCAL_PORT
from shoal.model.ingress.routes import NO_SERVICE
from shoal.model.ingress.traefik_options import Options

_FORWARDED = ("For", "Host", "Method", "Port", "Prefix", "Proto", "Server", "Uri")
_INGRESS_HEADERS = ("X-Real-Ip", *(f"X-Forwarded-{name}" for name in _FORWARDED))
_COMMON, _PASS = "aliases", "aliases-pass"
_SEPARATOR = "[^0-9A-Za-z]"
_PART_OF_PATTERN = re.compile(
    r"(?P<separator>\\?[-_])|\\.|\[\^?\]?(?:\\.|\[:\^?\w+:\]|[^\]])*\]|\(\?[-\w<]*[:)>]"
)
"""Finds the literal separators in a regular expression: not those in a class or in flags."""


def without_aliases(routers: Options, middlewares: Options) -> tuple[Options, Options]:
    """Return routers and middlewares that delete the aliases of each header that they set."""
    middlewares = {name: _with_own_deletion(options) for name, options in middlewares.items()}
    guarded: Options = {}
    for name, router in routers.items():
        if LOCAL_ENTRY_POINT in router.get("entryPoints", (LOCAL_ENTRY_POINT,)):
            guarded[name] = router  # its requests have passed another router, or are Shoal's
            continue
        own = router.get("middlewares", ())
        first = [_COMMON]
        if headers := _headers_with_aliases(middlewares.get(used, {}) for used in own):
            first.append(f"{_COMMON}!{name}")
            middlewares[first[-1]] = _deleting(headers)
        guarded[name] = router | {"middlewares": [*first, *own]}
    guarded[_PASS] = {
        "entryPoints": [LOCAL_ENTRY_POINT],
        "rule": f"Path(`/{_PASS}`)",
        "priority": ABOVE_ALL_LABELS,
        "middlewares": [_PASS],
        "service": NO_SERVICE,
    }
    middlewares[_PASS] = fixed_answer(HTTPStatus.OK)
    deleted = dict.fromkeys(_common_aliases(), "")
    middlewares[_COMMON] = {"headers": {"customRequestHeaders": deleted}}
    return guarded, middlewares


def _common_aliases() -> Iterator[str]:
    """Yield the spellings of the ingress's own headers with `_` and `.`.

    Every request pays for this list. With all punctuation, it would double Traefik's CPU time.
    """
    for header in _INGRESS_HEADERS:
        first, *words = header.split("-")
        for separators in itertools.product("-_.", repeat=len(words)):
            alias = first + "".join(map(str.__add__, separators, words, strict=True))
            if alias != header:
                yield alias


def _headers_with_aliases(middlewares: Iterable[Options]) -> list[str]:
    """Return the request headers that middlewares set, except `forwardauth`'s and our own."""
    found: set[str] = set()
    for options in middlewares:
        found.update(options.get("headers", {}).get("customRequestHeaders", ()))
        for login in ("basicAuth", "digestAuth"):
            found.add(options.get(login, {}).get("headerField", ""))
    return sorted(
        header
        for header in found
        if re.search(_SEPARATOR, header) and header.title() not in _INGRESS_HEADERS
    )


def _deleting(headers: Iterable[str]) -> Options:
    """Return a middleware that deletes all aliases of these headers and of the ingress's.

    Only `forwardauth` deletes headers by a pattern, so Traefik asks itself, and always agrees.
    """
    return {
        "forwardAuth": {
            "address": f"http://127.0.0.1:{LOCAL_PORT}/{_PASS}",
            "trustForwardHeader": False,
            "authRequestHeaders": ["Accept"],  # without a list, it copies all headers
            "maxResponseBodySize": 1024,
            "authResponseHeadersRegex": _aliases_pattern(headers),
        }
    }


def _with_own_deletion(middleware: Options) -> Options:
    """Let a `forwardauth` delete the aliases of the headers that its server may set."""
    if (auth := middleware.get("forwardAuth")) is None:
        return middleware
    pattern = _aliases_pattern(auth.get("authResponseHeaders", ()))
    if own := auth.get("authResponseHeadersRegex"):
        pattern += f"|(?i:{_PART_OF_PATTERN.sub(_any_separator, own)})"
    return {"forwardAuth": auth | {"authResponseHeadersRegex": pattern}}


def _any_separator(part: re.Match[str]) -> str:
    return _SEPARATOR if part["separator"] else part[0]


def _aliases_pattern(headers: Iterable[str]) -> str:
    """Return a pattern for the aliases of these headers and of the ingress's."""
    patterns = itertools.chain.from_iterable(map(_patterns_of, (*headers, *_INGRESS_HEADERS)))
    return f"(?i:^(?:{'|'.join(patterns)})$)"


def _patterns_of(header: str) -> Iterator[str]:
    """Yield, for each separator in a name, a pattern in which at least that one differs."""
    words = re.split(_SEPARATOR, header)
    for place, separator in enumerate(re.findall(_SEPARATOR, header), start=1):
        other = f"[^0-9A-Za-z\\x{{{ord(separator):x}}}]"
        yield _SEPARATOR.join(words[:place]) + other + _SEPARATOR.join(words[place:])
