"""Finds binds that name the project's folder by an absolute path, such as `${PWD}/conf`.

If the folder is on a laptop, no node has that path, so its files are uploaded as for a relative
bind.
"""

import posixpath
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from manager.agents.node_queries import AskAgent
from manager.apps.compose.project_binds import path_below
from manager.apps.history.versions import current_specs
from manager.apps.volumes.bind_volumes import bind_volumes, known_volumes
from manager.apps.volumes.host_path_query import survey_paths
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.files.project_binds import bind_path, folder_path, is_uploaded
from shoal.model.defaults import mounts_in
from shoal.model.spec.service import ServiceSpec

Document = Mapping[str, Any]


async def travelling_sources(
    view: View, ask: AskAgent, app: str, document: Document, directory: str
) -> set[str]:
    """Return the absolute bind sources to upload from the project folder."""
    specs = list(current_specs(view, app).values())
    mounts = (mount for spec in specs for mount in mounts_in(spec))
    on_hosts = {posixpath.normpath(mount.source) for mount in mounts if mount.type == "bind"}
    sources = {
        source
        for source, _ in _binds(document, directory)
        if all(path_below(posixpath.normpath(source), path) is None for path in on_hosts)
    }
    found = sources & deployed_sources(document, directory, specs, known_volumes(view, app))
    if caller_is_limited():  # a deployer may not bind a host's path anyway
        return sources
    survey = await survey_paths(view, ask, sources - found)
    return found | {
        source
        for source, states in survey.items()
        if not any(state.exists for state in states.values())
    }


def deployed_sources(
    document: Document,
    directory: str,
    specs: Collection[ServiceSpec],
    volumes: Iterable[str] = (),
) -> set[str]:
    """Return the absolute bind sources that an earlier deploy uploaded."""
    paths = {*volumes, *bind_volumes(specs)}
    mounts = [mount for spec in specs for mount in mounts_in(spec)]
    targets = {m.target for m in mounts if bind_path(m) or is_uploaded(m.source)}
    on_hosts = {mount.source for mount in mounts if mount.type == "bind"}
    return {
        source
        for source, target in _binds(document, directory)
        if source not in on_hosts
        if target in targets or folder_path(source, directory) in paths
    }


def with_relative_sources(
    document: Document, directory: str, sources: Collection[str]
) -> Document:
    """Return the Compose document with the bind `sources` made relative."""
    if not sources:
        return document
    services = dict(document["services"])
    for key, mounts in _volume_lists(document):
        changed = [
            {**mount, "source": folder_path(mount["source"], directory)}
            if _source(mount) in sources
            else mount
            for mount in mounts
        ]
        services[key] = {**services[key], "volumes": changed}
    return {**document, "services": services}


def _binds(document: Document, directory: str) -> Iterator[tuple[str, str]]:
    """Yield (source, target) of binds with an absolute source inside `directory`."""
    for _, mounts in _volume_lists(document):
        for mount in mounts:
            if folder_path(_source(mount), directory):
                yield mount["source"], str(mount.get("target"))


def _volume_lists(document: Document) -> Iterator[tuple[str, list[Any]]]:
    """Yield each service's volume list. Conversion rejects malformed ones later."""
    services = document.get("services")
    for key, service in services.items() if isinstance(services, Mapping) else ():
        if isinstance(service, Mapping) and isinstance(service.get("volumes"), list):
            yield key, service["volumes"]


def _source(mount: object) -> str:
    if isinstance(mount, Mapping) and mount.get("type") == "bind":
        return str(mount.get("source"))
    return ""
