"""Finds existing volumes whose driver or options differ from a spec's.

Except as in `changed_options`, hosts use an existing volume as it is, so the new options would
be ignored. Messages name the options without their values, which may be passwords.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import batched
from shlex import join, quote
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from manager.agents.node_queries import AskAgent, ListedVolume, VolumeList
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.service_steps import ServiceSteps
from manager.state.view import View, adopted_volumes
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_timeout
from shoal.model.apps.versions import app_of
from shoal.model.container import DriverConfig, Mount
from shoal.model.errors import ClusterError
from shoal.model.nodes.plugins import is_volume_plugin, short_name
from shoal.model.objects import Node
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.option_changes import can_change, follows_tasks

_ANSWER_SECONDS = 10.0
_NAMES_IN_A_REQUEST = 20
_PLAIN = DriverConfig()


class Mismatch(NamedTuple):
    """A message about mismatched volume options; `is_new` if this deploy changes them."""

    sentence: str
    is_new: bool


class _Declared(NamedTuple):
    """A volume's requested and current driver config; `before` is None for a new mount."""

    source: str
    app: str
    wanted: DriverConfig
    before: DriverConfig | None
    labels: Mapping[str, str]
    labels_before: Mapping[str, str]

    @property
    def is_new(self) -> bool:
        return self.before != self.wanted


async def changed_volumes(
    view: View, specs: Iterable[ServiceSpec], ask: AskAgent, *, only_new: bool = False
) -> list[Mismatch]:
    """Compare the volumes that the specs declare with those on all nodes."""
    found = (volume for volume in _declared(view, specs) if not only_new or volume.is_new)
    declared = list({volume.source: volume for volume in found}.values())
    if not declared:
        return []
    nodes = list(view.nodes())
    asked = await run_all(_volumes_of(view, node, declared, ask) for node in nodes)
    answers = list(zip(nodes, asked, strict=True))
    return list(filter(None, (_mismatch(view, volume, answers) for volume in declared)))


def _declared(view: View, specs: Iterable[ServiceSpec]) -> Iterator[_Declared]:
    """Yield the volumes to check, skipping external and unchanged default ones."""
    for spec in specs:
        present, app = view.service_named(spec.name), app_of(spec.labels)
        stored = {m.source: m for m in volume_mounts(present.spec)} if present else {}
        for mount in volume_mounts(spec):
            old, labels = stored.get(mount.source), _labels(mount)
            wanted, before = _config(mount), _config(old) if old else None
            if wanted != _PLAIN or (before != _PLAIN and app and app_of(labels) == app):
                yield _Declared(mount.source, app, wanted, before, labels, _labels(old))


def _labels(mount: Mount | None) -> Mapping[str, str]:
    return mount.volume_options.labels if mount and mount.volume_options else {}


def _config(mount: Mount) -> DriverConfig:
    given = (mount.volume_options and mount.volume_options.driver_config) or _PLAIN
    return DriverConfig(name=_driver(given.name), options=given.options)


def _driver(name: str) -> str:
    return short_name(name) if is_volume_plugin(name) else ""


async def _volumes_of(
    view: View, node: Node, declared: Sequence[_Declared], ask: AskAgent
) -> list[ListedVolume] | None:
    """List a node's matching volumes; None if the node does not respond."""
    if not counts_as_ready(view, node):
        return None
    patterns = [f"^{re.escape(mount.source.partition('{{')[0])}" for mount in declared]
    found: list[ListedVolume] = []
    try:
        async with awake_timeout(_ANSWER_SECONDS):
            for some in batched(patterns, _NAMES_IN_A_REQUEST, strict=False):
                names = {"name": some}
                query = urlencode({"filters": msgspec.json.encode(names)})
                _, body = await ask(node.id, f"/volumes?{query}", {})
                found += msgspec.json.decode(body, type=VolumeList).volumes or ()
    except ClusterError, TimeoutError, msgspec.MsgspecError:
        return None
    return found


def _mismatch(
    view: View, declared: _Declared, answers: Sequence[tuple[Node, list[ListedVolume] | None]]
) -> Mismatch | None:
    copies: list[tuple[str, str]] = []
    differences: set[str] = set()
    for node, volumes in answers:
        for volume in _last_known(view, node, declared) if volumes is None else volumes:
            is_meant = may_be_same(declared.source, volume.name)
            if not (is_meant and (differing := set(_differences(declared, volume)))):
                continue
            if not _takes_options(declared, volume):
                copies.append((volume.name, node.name))
                differences |= differing
    if not copies:
        return None
    hosts = ", ".join(sorted({host for _, host in copies}))
    removals = "; ".join(f"shoal volume rm {join((v, '--node', h))}" for v, h in sorted(copies))
    stop = "".join(f"{command}; " for command in _stop_commands(view, declared.source))
    sentence = (
        f"volume {declared.source} exists on {hosts} with other settings"
        f" ({', '.join(sorted(differences))}), and this volume cannot take them. Give it a"
        " new name; or remove the old one, which deletes its data unless it only mounts a"
        f" share or a host directory, and deploy again: {stop}{removals}"
    )
    return Mismatch(sentence, declared.is_new)


def _takes_options(declared: _Declared, volume: ListedVolume) -> bool:
    return (
        not (declared.wanted.name or _driver(volume.driver))
        and follows_tasks(volume.labels or {}, declared.labels)
        and can_change(volume.options or {}, declared.wanted.options)
    )


def _stop_commands(view: View, source: str) -> Iterator[str]:
    """Yield commands that stop the volume's services.

    Services with anonymous volumes are scaled to 0, since removal would delete those volumes.
    """
    for service in view.services():
        if any(mount.source == source for mount in volume_mounts(service.spec)):
            name = quote(service.spec.name)
            keeps = adopted_volumes(view, service) is not None
            steps = ServiceSteps(view, service.spec)
            if steps.app:
                yield steps.stop().command
            else:
                yield f"docker service scale {name}=0" if keeps else f"docker service rm {name}"


def _last_known(view: View, node: Node, declared: _Declared) -> list[ListedVolume]:
    """Guess an unresponsive node's volumes from its last report and the stored spec."""
    report, before = report_of(view, node.id), declared.before
    if before is None:
        return []
    labels = {**declared.labels_before, APP_LABEL: declared.app}
    names = (*report.local, *report.other)
    return [ListedVolume(name, before.name, before.options, labels) for name in names]


def _differences(declared: _Declared, volume: ListedVolume) -> Iterator[str]:
    wanted, options = declared.wanted, volume.options or {}
    is_of_app = app_of(volume.labels or {}) == declared.app
    if not is_of_app and (wanted == _PLAIN or "{{" in declared.source):
        return  # it was created manually, or only has a similar name
    if _driver(volume.driver) != wanted.name:
        yield "driver"
    elif options or not wanted.name:  # a node knows the options only if it created the volume
        for key in {*options, *wanted.options}:
            if not may_be_same(options.get(key, ""), wanted.options.get(key, "")):
                yield f"option {key}"
