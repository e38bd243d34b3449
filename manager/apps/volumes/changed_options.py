"""Marks the mounts of volumes whose driver options a deploy changes. Pure.

Nodes use an existing volume as it is, unless it or the mount has the label `OPTIONS_CHANGED`.

COMPAT(stored 0.5): So a difference that a release before 0.6 has left takes no effect unasked.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppSpec
from manager.apps.volumes.bind_mounts import with_mounts
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.container import Mount, VolumeOptions
from shoal.model.defaults import mounts_in
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.shoal_labels import OPTIONS_CHANGED
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.option_changes import Options, can_change


def with_changed_options(view: View, app: AppSpec) -> AppSpec:
    """Return the app with the label on each mount that needs it, and with notices."""
    services, changed = dict(app.services), set[str]()
    for key, service in app.services.items():
        present = view.service_named(service.spec.name)
        stored = {m.source: m for m in volume_mounts(present.spec)} if present else {}
        marked = set[str]()
        for mount in filter(_options, volume_mounts(service.spec)):
            before = stored.get(mount.source)
            if before is not None and _is_change(before, mount):
                changed.add(mount.source)
                marked.add(mount.source)
            elif _is_marked(before) if before is not None else _may_differ(view, mount):
                marked.add(mount.source)
        if marked:
            mounts = (_marked(m) if m.source in marked else m for m in mounts_in(service.spec))
            services[key] = replace(service, spec=with_mounts(service.spec, mounts))
    notices = (_notice(view, app, source) for source in sorted(changed))
    return replace(app, services=services, notices=(*app.notices, *notices))


def device_risks(before: ServiceSpec, after: ServiceSpec) -> Iterator[RiskyChange]:
    """Yield a risk for each writable volume that gets another share or directory."""
    stored = {mount.source: mount for mount in volume_mounts(before)}
    for mount in volume_mounts(after):
        old = stored.get(mount.source)
        if old is None or mount.read_only or not (_is_marked(mount) or _is_marked(old)):
            continue
        if _is_change(old, mount) and _options(old).get("device") != _options(mount).get(
            "device"
        ):
            text = (
                f"volume {mount.source} gets another device. The files of the old one stay"
                f" there, and are no longer at {mount.target}"
            )
            yield service_risk(RiskKind.VOLUME_DETACHED, after, text)


def _notice(view: View, app: AppSpec, source: str) -> str:
    text = f"volume {source}: new tasks mount it with the new driver_opts"
    deployed = {service.spec.name for service in app.services.values()}
    others = sorted(
        short_name(service.spec)
        for service in view.services()
        if service.spec.name not in deployed
        if any(mount.source == source for mount in volume_mounts(service.spec))
    )
    return f"{text}. The tasks of {', '.join(others)} keep the old mount" if others else text


def _may_differ(view: View, mount: Mount) -> bool:
    """Whether a node has the volume of a new mount, with options that no service shows."""
    if not can_change(_options(mount), _options(mount)):
        return False
    others = (other for service in view.services() for other in volume_mounts(service.spec))
    for other in others:
        if other.source == mount.source and _options(other) == _options(mount):
            return _is_marked(other)
    reports = (report_of(view, node.id) for node in view.nodes())
    names = (name for report in reports for name in (*report.local, *report.other))
    return any(may_be_same(mount.source, name) for name in names)


def _is_change(before: Mount, after: Mount) -> bool:
    return _options(before) != _options(after) and can_change(_options(before), _options(after))


def _options(mount: Mount) -> Options:
    driver = mount.volume_options and mount.volume_options.driver_config
    return driver.options if driver and not is_volume_plugin(driver.name) else {}


def _is_marked(mount: Mount) -> bool:
    return mount.volume_options is not None and OPTIONS_CHANGED in mount.volume_options.labels


def _marked(mount: Mount) -> Mount:
    options = mount.volume_options or VolumeOptions()
    labels = {**options.labels, OPTIONS_CHANGED: "true"}
    return replace(mount, volume_options=replace(options, labels=labels))
