"""Traefik's routers for services that have a canary. Pure.

The user's router keeps its name, rule, priority and middlewares, and passes its requests to
child routers that choose a version. So authentication also covers the preview, a rate limit
counts all versions together, and the order of routers does not change.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import get_args

from manager.ingress.canary_split import Split, cookie_value
from manager.ingress.middlewares_and_services import Definitions, qualified
from manager.view import View
from shoal.model.canary.records import PREVIEW_PARAMETER, Canary
from shoal.model.ingress.delivery import LOCAL_ENTRY_POINT
from shoal.model.ingress.probes import PROBE_HEADER, Version, probe_path
from shoal.model.ingress.routes import HTTP, HTTPS, Router

_ANY = "PathRegexp(`.*`)"
_READ = "(Method(`GET`) || Method(`HEAD`)) && !HeaderRegexp(`Content-Length`, `[1-9]`)"
_PAGE_VIEW = "Method(`GET`) && Header(`Sec-Fetch-Dest`, `document`)"
"""A browser opens a page. Unlike `curl`, it follows a redirect and keeps its cookie."""
_REWRITING = frozenset(
    (
        "addPrefix",
        "headers",
        "replacePath",
        "replacePathRegex",
        "stripPrefix",
        "stripPrefixRegex",
    )
)
"""The middlewares that a probe passes: they change a request, but do not refuse it."""

_Choice = tuple[str, str]
"""A rule, and the Traefik service for the requests that match it."""


class CanaryRoutes:
    """Divides the requests of finished routers between old and new versions."""

    def __init__(self, view: View, http: Definitions) -> None:
        self._view = view
        self._http = http
        self._canaries = {c.service_id: c for c in view.all_keyed(Canary) if c.is_routed}
        self._routers: dict[str, tuple[Router, Canary, str]] = {}

    def note(self, name: str, router: Router, backend: str) -> None:
        """Record that Traefik's router `name` leads to the tasks of a backend."""
        if backend not in self._http.origins:
            return
        service, _, options = self._http.origins[backend]
        if service.id in self._canaries and not options.get("server", {}).get("url"):
            self._routers.setdefault(name, (router, self._canaries[service.id], backend))

    def write(self) -> None:
        """Add the splits. Call it last, when every backend has all its servers."""
        http, splits = self._http, dict[str, Split]()
        for name, (_, canary, backend) in self._routers.items():
            http.used.add(canary.candidate)
            shared = http.routers[name]["service"]
            splits[name] = Split(self._view, http, canary, backend, shared)
        # Probes use a service's shortest path, with HTTPS if it has that.
        for name in sorted(splits, key=lambda name: _probe_order(self._routers[name][0])):
            self._add_probes(name, splits[name])
        on_domain: dict[str, list[Split]] = {}
        for name, split in splits.items():
            for host in self._routers[name][0].rule.hosts or ("",):
                on_domain.setdefault(host, []).append(split)
        for name, split in splits.items():
            hosts = (*self._routers[name][0].rule.hosts, "")
            self._divide(name, split, [s for host in hosts for s in on_domain.get(host, ())])

    def _divide(self, name: str, split: Split, neighbours: Sequence[Split]) -> None:
        """Give a router its children. A browser sends the same cookies to its `neighbours`."""
        parent = self._http.routers[name]
        usual = parent.pop("service")
        choices = [
            *_preview_choices(split, neighbours, usual),
            *_visitor_choices(split, neighbours),
        ]
        for number, (rule, service) in enumerate(choices):
            self._http.routers[f"choice-{number}!{name}"] = {
                "parentRefs": [name],
                "rule": rule,
                "priority": len(choices) - number,
                "service": service or usual,
            }

    def _add_probes(self, name: str, split: Split) -> None:
        """Route `probe_path` to a router's URL on each side, without its authentication."""
        http, service = self._http, split.service
        url, mark = qualified("probe!url", service), qualified("probe!headers", service)
        if url in http.middlewares or not split.has_new:
            return
        router = self._routers[name][0]
        host, path = router.rule.targets[0]
        host = host.replace("*", "www") or "localhost"
        scheme, port = (HTTPS, "443") if HTTPS in router.schemes else (HTTP, "80")
        forwarded = {"Host": host, "Proto": scheme, "Port": port}
        sent = {"Host": host} | {f"X-Forwarded-{key}": text for key, text in forwarded.items()}
        http.middlewares[url] = {"replacePath": {"path": path or "/"}}
        http.middlewares[mark] = {
            "headers": {
                "customRequestHeaders": sent,
                "customResponseHeaders": {PROBE_HEADER: "1"},
            }
        }
        own = http.routers[name]["middlewares"]
        rewriting = [entry for entry in own if http.middlewares[entry].keys() <= _REWRITING]
        for side in get_args(Version):
            http.routers[qualified(f"probe!{side}", service)] = {
                "entryPoints": [LOCAL_ENTRY_POINT],
                "rule": f"Path(`{probe_path(service.id, side)}`)",
                "middlewares": [mark, url, *rewriting],
                "service": split.uncounted(side),
            }


def _probe_order(router: Router) -> tuple[int, bool, bool]:
    host, path = router.rule.targets[0]
    return len(path), not host or "*" in host, HTTPS not in router.schemes


def _preview_choices(
    split: Split, neighbours: Sequence[Split], usual: str
) -> Iterator[_Choice]:
    """Yield the rules of the preview. One key opens all of an app's previews on a domain."""
    if not split.canary.preview_key:
        return
    previews = [
        s for s in neighbours if s.canary.preview_key and s.canary.app == split.canary.app
    ]
    keys = dict.fromkeys(s.canary.preview_key for s in previews)
    yield f"Query(`{PREVIEW_PARAMETER}`, `off`)", split.preview_end(usual)
    # Without a new task this is a 503: an answer of old would pass for the new version.
    has_key = " || ".join(f"Query(`{PREVIEW_PARAMETER}`, `{key}`)" for key in keys)
    yield f"({has_key}) && {_PAGE_VIEW}", split.browser_preview()
    yield has_key, split.preview()
    rules = [f"Header(`{PREVIEW_PARAMETER}`, `{key}`)" for key in keys]
    children = (name for s in previews for name in (s.previewer(), s.redirected_previewer()))
    rules.append(_has_cookie(PREVIEW_PARAMETER, children))
    yield " || ".join(rules), split.uncounted("new")


def _visitor_choices(split: Split, neighbours: Sequence[Split]) -> Iterator[_Choice]:
    """Yield the rules for all other requests. Only a read may be repeated on old."""
    if split.share == 0:
        yield _ANY, split.counted("old") if split.has_old else ""
        return
    if split.share == 100:
        yield _READ, split.new_reader()
        yield _ANY, split.new_writer()
        return
    own = [other for other in neighbours if other.service is split.service]
    on_new = _has_cookie(
        split.cookie, (n for s in own for n in (s.new_reader(), s.new_writer()))
    )
    yield f"{on_new} && {_READ}", split.new_reader()
    yield on_new, split.new_writer()
    yield _has_cookie(split.cookie, (s.old_visitor() for s in own)), split.counted("old")
    yield _READ, split.weighted("reads", split.new_reader())
    yield _ANY, split.weighted("writes", split.new_writer())


def _has_cookie(name: str, children: Iterable[str]) -> str:
    """Return a rule for requests whose sticky cookie names one of these services."""
    values = "|".join(dict.fromkeys(map(cookie_value, children)))
    return f"HeaderRegexp(`Cookie`, `(^|; *){name}=({values})(;|$)`)"
