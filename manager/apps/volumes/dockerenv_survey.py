"""Chooses a new service's default for `/.dockerenv`, from the data that it will find."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from typing import NamedTuple
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.view import View, is_lost
from shoal.common.aio.concurrent import run_all
from shoal.model.api.routes.shoal_routes import VOLUME_DOCKERENV
from shoal.model.apps.versions import short_name
from shoal.model.defaults import mounts_in
from shoal.model.ids import NodeID
from shoal.model.services import dockerenv
from shoal.model.services.dockerenv import Default, Users, VolumeUsers
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts, data_paths
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.locations import NodeVolumes, OutdatedCopy
from shoal.model.volumes.option_changes import bound_path

_SECONDS = 3.0
_NAMES_PER_REQUEST = 20

Survey = Sequence[Mapping[str, Users | None]]
"""The volumes in each response. A node that gave none still decides for its own tasks."""


class Choice(NamedTuple):
    """A service's default, and the warning if that withholds the file from something new."""

    default: Default
    warnings: tuple[str, ...] = ()


async def survey_users(view: View, specs: Sequence[ServiceSpec], ask: AskAgent) -> Survey:
    """Ask the nodes that have reported volumes of these services, and all about host paths."""
    sources = {mount.source for spec in specs for mount in volume_mounts(spec)}
    paths = sorted({path for spec in specs for path in _paths(spec)})
    queries = NodeQueries(ask, _SECONDS)
    answers = await run_all(
        queries.read_or_none(node, target, VolumeUsers)
        for node, target in (_requests(view, sources, paths) if sources or paths else ())
    )
    return [answer.volumes for answer in answers if answer is not None]


def _paths(spec: ServiceSpec) -> list[str]:
    """Return the host paths with data that a service binds, also through a volume."""
    sources = [mount.source for mount in mounts_in(spec) if mount.type == "bind"]
    drivers = (m.volume_options.driver_config for m in volume_mounts(spec) if m.volume_options)
    return data_paths([*sources, *(bound_path(driver.options) for driver in drivers if driver)])


def _sources(spec: ServiceSpec) -> list[str]:
    return [*(mount.source for mount in volume_mounts(spec)), *_paths(spec)]


def _requests(
    view: View, sources: set[str], paths: Sequence[str]
) -> Iterator[tuple[NodeID, str]]:
    templates = [source for source in sources if "{{" in source]
    for node in view.nodes():
        if is_lost(node):
            continue
        record = view.keyed(NodeVolumes, node.id)
        query = [
            ("name", name)
            for name in ((*record.report.local, *record.report.other) if record else ())
            if name in sources or any(may_be_same(name, other) for other in templates)
            if view.keyed(OutdatedCopy, f"{node.id}/{name}") is None
        ]
        query += (("path", path) for path in paths)
        for part in batched(query, _NAMES_PER_REQUEST, strict=False):
            yield node.id, f"{VOLUME_DOCKERENV.path()}?{urlencode(part)}"


def choose_default(spec: ServiceSpec, survey: Survey) -> Choice:
    """Choose for a new service. All its tasks must get the same, on whichever node."""
    if volume := old_volume(spec, Default.UNLESS_OLD_VOLUME, survey):
        return withholding(spec, dockerenv.old_volume_reason(volume))
    has_only_paths = data_mounts(spec) and not volume_mounts(spec)
    return Choice(Default.WITH if has_only_paths else Default.UNLESS_OLD_VOLUME)


def old_volume(spec: ServiceSpec, default: Default, survey: Survey) -> str:
    """Return the volume or host path because of which a service lacks the file, or ""."""
    sources = _sources(spec)
    volumes: dict[str, Users | None] = {}
    for answer in survey:
        for name, users in answer.items():
            is_mounted = any(may_be_same(name, source) for source in sources)
            if is_mounted and not dockerenv.is_old(volumes.get(name, {})):
                volumes[name] = users
    return dockerenv.decide(spec.name, default, volumes).old_volume


def withholding(spec: ServiceSpec, reason: str) -> Choice:
    """Return the choice for a service that must not get the file unasked."""
    container = spec.task_template.container_spec
    if container is None or dockerenv.DOCKERENV_LABEL in container.labels:
        return Choice(Default.WITHOUT)
    subject = f"service {short_name(spec)}"
    warning = dockerenv.withheld_warning(subject, reason)
    return Choice(Default.WITHOUT, (warning,))


def added_volume_warnings(
    before: ServiceSpec, after: ServiceSpec, default: Default, survey: Survey
) -> tuple[str, ...]:
    """Warn if an update makes a service lose the file."""
    if not (volume := old_volume(after, default, survey)) or old_volume(
        before, default, survey
    ):
        return ()
    return withholding(after, dockerenv.old_volume_reason(volume)).warnings


def adds_volumes(before: ServiceSpec, after: ServiceSpec) -> bool:
    """Whether an update adds a volume, or a host path with data."""
    return not set(_sources(after)) <= set(_sources(before))
