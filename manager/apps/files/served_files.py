"""Finds the files with data or credentials that a static site would begin to serve."""

import posixpath
from collections.abc import Iterator, Sequence
from urllib.parse import urlencode

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.serving import is_wanted_and_running
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.api.routes.docker_routes import CONTAINER_FILES
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.formats.wording import first_names

_SITE = "/site"
_SECONDS = 10.0
_MAX_DIRECTORIES = 50
_NAMED = 10


class _Entry(msgspec.Struct):
    name: str


class _Listing(msgspec.Struct, rename="pascal"):
    entries: list[_Entry]


async def newly_served(
    view: View, ask: AskAgent, app: str, files: Sequence[str]
) -> tuple[str, ...]:
    """Return those of the files that the app's last deploy did not serve."""
    if not files or not view.services_of_app(app):
        return tuple(files)
    record = view.keyed(AppOrigin, app)
    if record is not None and record.sensitive_files is not None:
        served = set(record.sensitive_files)
    else:  # COMPAT(stored 0.7): It kept no list.
        served = await _in_container(view, ask, app, files)
    return tuple(path for path in files if path not in served)


async def _in_container(view: View, ask: AskAgent, app: str, files: Sequence[str]) -> set[str]:
    """Return what a running task has in the directories of these files."""
    tasks = (t for s in view.services_of_app(app) for t in view.tasks_of_service(s.id))
    task = next(filter(is_wanted_and_running, tasks), None)
    if task is None or task.node_id is None or task.status.container is None:
        return set()
    queries, node = NodeQueries(ask, _SECONDS), task.node_id
    route = CONTAINER_FILES.path(id=task.status.container.container_id)

    async def paths_in(directory: str) -> list[str]:
        query = urlencode({"path": f"{_SITE}/{directory}"})
        listing = await queries.read_or_none(node, f"{route}?{query}", _Listing)
        return [posixpath.join(directory, e.name) for e in listing.entries] if listing else []

    directories = sorted(set(map(posixpath.dirname, files)))[:_MAX_DIRECTORIES]
    return {path for paths in await run_all(map(paths_in, directories)) for path in paths}


def serving_risks(files: Sequence[str]) -> Iterator[RiskyChange]:
    """Yield the risk of serving these files for the first time."""
    if files:
        message = (
            f"the static site would let every visitor download {first_names(files, _NAMED)},"
            " which may hold data or credentials. To leave a file out, list it in .dockerignore"
        )
        yield RiskyChange(kind=RiskKind.FILE_SERVED, service="", message=message)
