"""Chooses a new service's default for `/.dockerenv`, from the volumes that it will find."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.lifecycle.dockerenv import nodes_without_dockerenv
from manager.view import View, is_lost
from shoal.common.aio.concurrent import run_all
from shoal.model import dockerenv
from shoal.model.api.shoal_routes import VOLUME_DOCKERENV
from shoal.model.apps.versions import short_name
from shoal.model.dockerenv import Default, Users, VolumeUsers
from shoal.model.ids import NodeID
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.locations import NodeVolumes, OutdatedCopy

_SECONDS = 3.0
_NAMES_PER_REQUEST = 20

Survey = Sequence[Mapping[str, Users | None]]
"""The volumes in each response. A node that gave none still decides for its own tasks."""


class Choice(NamedTuple):
    """A service's default, and the warning if that withholds the file from something new."""

    default: Default
    warnings: tuple[str, ...] = ()


async def survey_users(view: View, specs: Iterable[ServiceSpec], ask: AskAgent) -> Survey:
    """Ask the nodes that have reported volumes of these services."""
    sources = {mount.source for spec in specs for mount in volume_mounts(spec)}
    queries = NodeQueries(ask, _SECONDS)
    answers = await run_all(
        queries.read_or_none(node, target, VolumeUsers)
        for node, target in (_requests(view, sources) if sources else ())
    )
    return [answer.volumes for answer in answers if answer is not None]


def _requests(view: View, sources: set[str]) -> Iterator[tuple[NodeID, str]]:
    templates = [source for source in sources if "{{" in source]
    for node in view.nodes():
        if is_lost(node) or (record := view.keyed(NodeVolumes, node.id)) is None:
            continue
        query = [
            ("name", name)
            for name in (*record.report.local, *record.report.other)
            if name in sources or any(may_be_same(name, other) for other in templates)
            if view.keyed(OutdatedCopy, f"{node.id}/{name}") is None
        ]
        for start in range(0, len(query), _NAMES_PER_REQUEST):
            part = urlencode(query[start : start + _NAMES_PER_REQUEST])
            yield node.id, f"{VOLUME_DOCKERENV.path()}?{part}"


def choose_default(view: View, spec: ServiceSpec, survey: Survey) -> Choice:
    """Choose for a new service. All its tasks must get the same, on whichever node."""
    if old := nodes_without_dockerenv(view):
        return withholding(spec, f"node {old[0]} runs a release before Shoal 0.6")
    if volume := old_volume(spec, Default.UNLESS_OLD_VOLUME, survey):
        return withholding(spec, dockerenv.old_volume_reason(volume))
    has_only_paths = data_mounts(spec) and not volume_mounts(spec)
    return Choice(Default.WITH if has_only_paths else Default.UNLESS_OLD_VOLUME)


def old_volume(spec: ServiceSpec, default: Default, survey: Survey) -> str:
    """Return the volume because of which a service's tasks lack the file, or ""."""
    sources = [mount.source for mount in volume_mounts(spec)]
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
    warning = dockerenv.withheld_warning(f"service {short_name(spec)}", reason)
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
    known = {mount.source for mount in volume_mounts(before)}
    return any(mount.source not in known for mount in volume_mounts(after))
