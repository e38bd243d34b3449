"""Traefik's services that divide one backend's requests between two versions. Pure.

    reads --weights--> old-visitor --> old
          '----------> new-reader  --> new, or `again` after a 5xx, or old after a 404
    writes --weights-> old-visitor
          '----------> new-writer  --> new

Traefik's sticky cookie is a hash of the chosen child's name. So a child gets another name when
its visitors must be assigned again, and the cookie's name never changes.
"""

import hashlib
from collections.abc import Mapping

from manager.ingress.backends import servers_of
from manager.ingress.middlewares_and_services import Definitions, qualified
from manager.view import View
from shoal.model.canary.records import PREVIEW_PARAMETER, Canary, CanaryPhase
from shoal.model.ingress.probes import Version
from shoal.model.ingress.routes import NO_SERVICE
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service, Task
from shoal.model.traffic import SideName, side_backend

_MAX_REPEATED_BODY = 4 << 20
"""Traefik keeps this much of a GET's body in memory to repeat it, and refuses a longer one."""
_FORGET_KEY = "canary-forget-key"


def cookie_value(child: str) -> str:
    """Return the sticky cookie's value for a child of a weighted service."""
    return hashlib.sha256(child.encode()).hexdigest()[:16]


class Split:
    """The versions behind one backend. Creating it adds their load balancers to `http`.

    Attributes:
        share: the percentage of new visitors that the new version gets.
        has_old, has_new: the version has a task that can answer.
    """

    def __init__(
        self, view: View, http: Definitions, canary: Canary, backend: str, shared: str
    ) -> None:
        """`shared` is the router's backend, which may have tasks of other services too."""
        self.canary = canary
        self.service, self._name, options = http.origins[backend]
        self._http = http
        updated, candidates = (
            servers_of(view, self.service, self._name, options, tasks)
            for tasks in _new_tasks(view, self.service, canary)
        )
        http.reachable |= candidates.reachable
        old = [server for server in http.servers(shared) if server not in updated.entries]
        new = [*updated.entries, *candidates.entries]
        self.has_old, self.has_new = bool(old), bool(new)
        if not new or not canary.share:
            self.share = 0
        elif not old:
            self.share = 100
        else:
            self.share = max(
                canary.share, 100 * len(updated.entries) // len(http.servers(shared))
            )
        self._step = len(updated.entries)
        for name in (self.counted("old"), self.counted("again"), self.uncounted("old")):
            http.services[name] = _balancer(http.services[shared], shared, "old", old)
        for name in (self.counted("new"), self.uncounted("new")):
            http.services[name] = _balancer(http.services[shared], shared, "new", new)

    def counted(self, side: SideName) -> str:
        """Return the load balancer whose requests the judge sees."""
        return side_backend(side, self.canary.candidate, qualified(self._name, self.service))

    def uncounted(self, side: Version) -> str:
        """Return the load balancer for previews, probes and files that only old has."""
        return self.named(f"probe!{side}")

    def named(self, role: str) -> str:
        return qualified(f"{role}!{self._name}", self.service)

    @property
    def cookie(self) -> str:
        return f"shoal-canary-{cookie_value(self.service.spec.name)[:8]}"

    @property
    def _deal(self) -> str:
        return f"{self.canary.candidate}-{self.canary.generation}"

    def old_visitor(self) -> str:
        """Return the child for old. Its visitors are assigned again as its tasks go."""
        return self._alias(f"old-visitor-{self._deal}-{self._step}", self.counted("old"))

    def new_writer(self) -> str:
        """Return the child for new whose requests are never repeated."""
        role, new = f"new-writer-{self._deal}", self.counted("new")
        if not self.has_old or "healthCheck" not in self._http.services[new]["loadBalancer"]:
            return self._alias(role, new)
        # Old gets the request only while Traefik's health check has taken new out.
        return self._add(
            role, {"failover": {"service": new, "fallback": self.counted("again")}}
        )

    def new_reader(self) -> str:
        """Return the child for new whose failures the old version answers, if it runs."""
        role, new = f"new-reader-{self._deal}", self.counted("new")
        if not self.has_old:
            return self._alias(role, new)
        guard = self._failover("guard", new, self.counted("again"), "500-599")
        # A page of the old version may ask for files that the new one no longer has.
        return self._failover(role, guard, self.uncounted("old"), "404")

    def weighted(self, role: str, new: str) -> str:
        """Return a service that assigns a visitor to old or to the child `new`."""
        weights = {self.old_visitor(): 100 - self.share, new: self.share}
        return self._add(role, _sticky(self.cookie, weights))

    @property
    def _secret(self) -> str:
        """For the names of the preview's children, which must not reveal the key."""
        return hashlib.sha256(self.canary.preview_key.encode()).hexdigest()[:32]

    def previewer(self) -> str:
        """Return the child for holders of the preview key."""
        return self._alias(f"previewer-{self._secret}", self.uncounted("new"))

    def preview(self) -> str:
        """Return a service that sets the preview cookie.

        The middleware `headers` would replace the app's own cookies.
        """
        return self._add("preview", _sticky(PREVIEW_PARAMETER, {self.previewer(): 1}))

    def redirected_previewer(self) -> str:
        """Return the child that redirects to the request's URL without the preview key.

        The location is only a query, because a middleware may have rewritten the path.
        """
        self._http.middlewares[_FORGET_KEY] = {
            "redirectRegex": {
                "regex": rf"^[^?]*\?(.*&)?{PREVIEW_PARAMETER}=[^&]*&?(.*)$",
                "replacement": "?${1}${2}",
            }
        }
        name = self._alias(f"redirected-{self._secret}", self.uncounted("new"))
        self._http.services[name]["middlewares"] = [_FORGET_KEY]
        return name

    def browser_preview(self) -> str:
        """Return a service that sets the preview cookie, and keeps the key from the app."""
        children = {self.redirected_previewer(): 1}
        return self._add("browser-preview", _sticky(PREVIEW_PARAMETER, children))

    def preview_end(self, usual: str) -> str:
        """Return a service that overwrites the preview cookie."""
        return self._add("preview-end", _sticky(PREVIEW_PARAMETER, {usual: 1}))

    def _failover(self, role: str, first: str, fallback: str, status: str) -> str:
        """Return a service that repeats a request on `fallback` if `first` answers `status`.

        Traefik 3.7.1 flushes a chunked response even if it discards it, and so sends status 200
        without the fallback's headers. The middleware `errors` first makes that response empty.
        """
        emptied = f"canary-discard-{status}"
        self._http.middlewares[emptied] = {
            "errors": {"status": [status], "service": NO_SERVICE}
        }
        quiet = self._alias(f"first-{status}", first)
        self._http.services[quiet]["middlewares"] = [emptied]
        errors = {"status": [status], "maxRequestBodyBytes": _MAX_REPEATED_BODY}
        return self._add(
            role, {"failover": {"service": quiet, "fallback": fallback, "errors": errors}}
        )

    def _alias(self, role: str, target: str) -> str:
        return self._add(role, {"weighted": {"services": [{"name": target}]}})

    def _add(self, role: str, definition: Options) -> str:
        self._http.services[name := self.named(role)] = definition
        return name


def _new_tasks(view: View, service: Service, canary: Canary) -> tuple[list[Task], list[Task]]:
    """Return the tasks of the new version: the service's own, and the candidate's."""
    updated = [
        task
        for task in view.tasks_of_service(service.id)
        if canary.phase is CanaryPhase.PROMOTING and task.spec_version > canary.spec_version
    ]
    return updated, list(view.tasks_of_service(canary.candidate))


def _balancer(usual: Options, name: str, side: Version, servers: list[Options]) -> Options:
    """Copy a load balancer with other servers.

    With the user's sticky sessions, old keeps its cookie and new gets another, so that after a
    rollback a visitor returns to the task that has their session.
    """
    balancer = {key: value for key, value in usual["loadBalancer"].items() if key != "servers"}
    if servers:
        balancer["servers"] = servers
    if "sticky" in balancer:
        cookie = balancer["sticky"]["cookie"]
        own = cookie.get("name") or _default_cookie(name)
        suffix = "-canary" if side == "new" else ""
        balancer["sticky"] = {"cookie": cookie | {"name": own + suffix}}
    return {"loadBalancer": balancer}


def _default_cookie(backend: str) -> str:
    """Return the name that Traefik gives a load balancer's sticky cookie."""
    text = f"_TRAEFIK_BACKEND_{backend}@file"
    return f"_{hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()[:5]}"


def _sticky(cookie: str, weights: Mapping[str, int]) -> Options:
    children = [{"name": name, "weight": weight} for name, weight in weights.items() if weight]
    options = {"name": cookie, "httpOnly": True, "sameSite": "lax"}
    return {"weighted": {"services": children, "sticky": {"cookie": options}}}
