"""The owner of one app, who makes an edit, rolls it back, and notes what is wrong."""

import itertools
import json
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from string import Template
from typing import Any, NamedTuple
from urllib.parse import quote

from tests.e2e.cluster import Cluster
from tests.e2e.edits.projects import SITE, Edit, Outcome, Project
from tests.e2e.edits.visitor import Visit, visit, visiting
from tests.e2e.test_deploy import Folder
from tests.polling import eventually

_NOTICE = re.compile(r"warning: downtime: service (\S+): ")
_SHORT_CANARY = {"x-shoal-release": {"duration": "5s"}}
_COMMAND_SECONDS, _CLEANUP_SECONDS, _LINGER_SECONDS = 300, 20, 2


class Notice(NamedTuple):
    """An announced gap, with the `time.monotonic` at which the owner could read it."""

    at: float
    service: str
    line: str


Notices = list[Notice]
Attachments = dict[str, dict[str, set[str]]]
"""The names of each service on each of its networks."""


class Owner:
    """Carries out one edit in an app that has its own domain and published ports."""

    def __init__(self, cluster: Cluster, directory: Path, edit: Edit, number: int) -> None:
        self._cluster, self._edit = cluster, edit
        self._folder = Folder(cluster, directory, "m1")
        self._app = edit.name.replace("_", "-")
        self._addresses = [host["address"] for host in cluster.hosts.values()]
        self._variables = {
            "DOMAIN": f"{self._app}.test",
            "FIRST_PORT": 18000 + 2 * number,
            "SECOND_PORT": 18001 + 2 * number,
        }
        self._step, self._began = "first deploy", time.monotonic()
        self._events: list[tuple[float, str]] = []
        self.faults: list[str] = []
        self.left_networks: list[str] = []

    def transcript(self) -> str:
        """Return the output of the commands and what the visitor saw, in the order of time."""
        events = sorted(self._events, key=lambda event: event[0])
        return "\n".join(f"{at - self._began:6.1f} {text}" for at, text in events)

    def edit_and_roll_back(self) -> None:
        self._began = time.monotonic()
        try:
            self._write(self._edit.before)
            self._shoal("deploy")
            self._check_pages(self._edit.before)
            if not self.faults:
                self._deploy()
                self._roll_back()
        finally:
            self._step = "removal"
            self._shoal("rm", "--yes", "--volumes", self._app)
            self.left_networks = [network["Name"] for network in self._list("networks")]

    def _deploy(self) -> None:
        edit, self._step = self._edit, "deploy"
        self._write(edit.after)
        flags = ["--remove-orphans"] if edit.remove_orphans else []
        if edit.outcome in (Outcome.HELD, Outcome.PROMOTED):
            flags.append("--preview")
        with self._visited() as notices:
            forecast = self._shoal("deploy", "--dry-run", *flags)
            notices += self._shoal("deploy", *flags, status=int(edit.outcome is Outcome.FAILED))
            if _names(forecast) != _names(notices):
                self._fault(f"announced {_names(notices)}, but the dry run {_names(forecast)}")
            if edit.outcome is not Outcome.DEPLOYED:
                self._check_pages(edit.before)
            if edit.outcome is Outcome.PROMOTED:
                time.sleep(_LINGER_SECONDS)  # the owner looks at the preview
                notices += self._shoal("promote")
            if edit.outcome in (Outcome.DEPLOYED, Outcome.PROMOTED):
                self._check_pages(edit.after)
                self._check_leftovers(edit.after, None if edit.remove_orphans else edit.before)
                self._check_replicas(edit.after)
                self._check_closed(edit.before.pages.keys() - edit.after.pages.keys())

    def _roll_back(self) -> None:
        edit, self._step = self._edit, "rollback"
        with self._visited() as notices:
            notices += self._shoal("rollback")
            self._check_pages(edit.before)
            self._check_leftovers(edit.before)
            self._check_closed(edit.after.pages.keys() - edit.before.pages.keys())

    def _write(self, project: Project) -> None:
        document = project.document({} if self._edit.default_canary else _SHORT_CANARY)
        files = {
            "compose.yaml": json.dumps({"name": self._app} | document, indent=2),
            ".env": "".join(f"{key}={value}\n" for key, value in self._variables.items()),
        }
        for name, text in (files | project.files).items():
            (self._folder.path / name).write_text(text)

    def _shoal(self, *words: str, status: int = 0) -> Notices:
        """Run a command, check its exit status, and return its notices of downtime."""
        notices: Notices = []
        self._events.append((time.monotonic(), f"$ shoal {' '.join(words)}"))
        with self._folder.start(*words) as process:
            limit = threading.Timer(_COMMAND_SECONDS, process.kill)
            limit.start()
            for line in process.stdout:
                self._events.append((time.monotonic(), line.rstrip()))
                if notice := _NOTICE.match(line):
                    notices.append(Notice(time.monotonic(), notice[1], line))
            limit.cancel()
        if process.returncode != status:
            self._fault(f"`shoal {' '.join(words)}` exited with {process.returncode}")
        return notices

    def _fault(self, text: str) -> None:
        self.faults.append(f"{self._step}: {text}")

    def _url(self, template: str) -> str:
        return Template(template).substitute(self._variables)

    @contextmanager
    def _visited(self) -> Iterator[Notices]:
        """Visit the URLs that both projects have; judge the visits by the block's notices."""
        before, after = self._edit.before.pages, self._edit.after.pages
        urls = [self._url(url) for url in before if url in after]
        notices: Notices = []
        with visiting(self._addresses, urls) as visits:
            yield notices
            time.sleep(_LINGER_SECONDS)  # old tasks may stop after the command has ended
        for text, group in itertools.groupby(visits, lambda visit: visit.text):
            first, *others = group
            self._events.append((first.ended, f"    visitor, {1 + len(others)} times: {text}"))
        self._check_gap(visits, notices)

    def _check_gap(self, visits: list[Visit], notices: Notices) -> None:
        names = _names(notices)
        if len({notice.line for notice in notices}) < len(notices):
            self._fault(f"announced the same gap twice, among those of {names}")
        if not set(names) <= set(self._edit.gap):
            self._fault(f"announced downtime of {names}; allowed: {list(self._edit.gap)}")
        allowed = [notice.at for notice in notices if notice.service in self._edit.gap]
        lost = [v for v in visits if v.failed and not any(at < v.ended for at in allowed)]
        if lost:
            how = "before any notice" if self._edit.gap else "and no gap is allowed"
            self._fault(f"{len(lost)} of {len(visits)} requests failed, {how}: {lost[0].text}")

    def _check_pages(self, project: Project) -> None:
        """Check at once that each node serves the project's pages, from every replica."""
        for url, page in project.pages.items():
            seen = {visit(address, self._url(url)).text for address in self._addresses * 3}
            if seen != {page}:
                self._fault(f"{self._url(url)} gives {sorted(seen)}, and not {page!r}")

    def _check_closed(self, urls: set[str]) -> None:
        for url, address in itertools.product(map(self._url, urls), self._addresses):
            if not visit(address, url).failed:
                self._fault(f"{url} is still served by {address}")

    def _list(self, kind: str) -> list[dict[str, Any]]:
        filters = json.dumps({"label": [f"com.docker.stack.namespace={self._app}"]})
        found = self._cluster.call("m1", f"/{kind}?filters={quote(filters)}")
        assert found is not None, f"the manager did not list the {kind}"
        return found

    def _short(self, name: str) -> str:
        return name.removeprefix(f"{self._app}_")

    def _running_tasks(self, service: dict[str, Any]) -> list[dict[str, Any]]:
        filters = quote(json.dumps({"service": [service["ID"]]}))
        tasks = self._cluster.call("m1", f"/tasks?filters={filters}") or []
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def _check_replicas(self, project: Project) -> None:
        for service in self._list("services"):
            name = self._short(service["Spec"]["Name"])
            wanted = project.services.get(name, {}).get("deploy", {}).get("replicas")
            if wanted and wanted != (running := len(self._running_tasks(service))):
                self._fault(f"{name} has {running} running tasks, and not {wanted}")

    def _check_leftovers(self, project: Project, orphans_of: Project | None = None) -> None:
        """Check that the app's services, networks and aliases become those of the file."""
        wanted = {
            name: source.aliases(name)
            for source in filter(None, (orphans_of, project))
            for name in source.services
        }
        left: list[str] = []

        def is_clean() -> bool:
            left[:] = self._differences(wanted)
            left.extend(self._wrong_names(wanted, project.networks_of_site()))
            return not left

        try:
            eventually(is_clean, seconds=_CLEANUP_SECONDS, pause=1)
        except AssertionError as error:
            self._fault("; ".join(left) or str(error))

    def _differences(self, wanted: Attachments) -> Iterator[str]:
        networks = {found["Id"]: self._short(found["Name"]) for found in self._list("networks")}
        services = {
            self._short(found["Spec"]["Name"]): found for found in self._list("services")
        }
        if services.keys() != wanted.keys():
            yield f"the app has the services {sorted(services)}"
        for name in services.keys() & wanted.keys():
            service = services[name]
            aliases = {
                networks.get(attachment["Target"]): set(attachment.get("Aliases", ()))
                for attachment in service["Spec"]["TaskTemplate"].get("Networks", ())
            }
            if aliases != wanted[name]:
                yield f"{name} has the networks and aliases {aliases}"
            for task in self._running_tasks(service):
                ids = {
                    joined["Network"]["ID"] for joined in task.get("NetworksAttachments", ())
                }
                if (
                    joined := {networks[id_] for id_ in ids & networks.keys()}
                ) != aliases.keys():
                    yield f"a task of {name} is on the networks {sorted(joined)}"

    def _wrong_names(self, wanted: Attachments, networks: set[str]) -> Iterator[str]:
        """Ask the site's service, which is on `networks`, for the names of both projects."""
        if not networks:
            return
        projects = (self._edit.before, self._edit.after)
        names = {
            alias
            for project in projects
            for name in project.services
            for aliases in project.aliases(name).values()
            for alias in aliases
        }
        known = {
            alias
            for attachments in wanted.values()
            for network in networks
            for alias in attachments.get(network, ())
        }
        url = self._url(f"{SITE}cgi-bin/known?{','.join(sorted(names))}")
        answer = visit(self._addresses[0], url).text
        if answer != f"known: {' '.join(sorted(known))}":
            yield f"the site should resolve {sorted(known)}, but says {answer!r}"


def _names(notices: Notices) -> list[str]:
    return sorted(notice.service for notice in notices)
