"""Applies the difference between two Compose documents to stored specs. Pure.

Both the original and the edited document are converted, and only their difference is applied to
the stored specs. So an edit changes nothing else: not an image's digest, a default that clients
spell differently, or a setting that Compose cannot express.
"""

from collections.abc import Mapping, Sequence
from posixpath import normpath
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, with_services
from manager.apps.compose.conversion import convert_with_gaps
from manager.apps.compose.element import Findings
from manager.apps.compose.file_modes import with_file_modes
from manager.apps.compose.payload_directories import with_deployed_members
from manager.apps.compose.project_binds import path_below
from manager.apps.services.merging import merged
from manager.apps.services.service_specs import (
    with_shared_volumes,
    with_update_defaults,
    without_platforms,
)
from manager.apps.volumes.bind_mounts import with_mounts
from manager.apps.volumes.bind_volumes import bind_volumes
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from manager.state.view import View
from shoal.model.apps.files.project_binds import bind_path
from shoal.model.apps.names import service_key
from shoal.model.apps.one_shot import keeping_one_shot
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.manual import with_open_replicas
from shoal.model.autoscaling.settings import scale_settings
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.defaults import image_of, mounts_in, update_rule
from shoal.model.git.review_document import review_document, service_routes
from shoal.model.git.reviews import REVIEW_LABEL
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.shoal_labels import ADDED_DOMAINS, SHARE_VOLUMES, flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL
from shoal.model.states import FailureAction


class Converted(Struct, frozen=True):
    """A Compose document, its app spec, and its services' stored specs by key."""

    document: Mapping[str, Any]
    app: AppSpec
    stored: Mapping[str, ServiceSpec]
    refusals: Sequence[str]


def converted(
    document: Mapping[str, Any], files: Mapping[str, bytes], stored: Sequence[ServiceSpec]
) -> Converted:
    """Convert a document for one app's services. `stored` must reference networks by name."""
    findings, by_name = Findings(), {short_name(spec): spec for spec in stored}
    name, paths = app_of(stored[0].labels), frozenset(bind_volumes(stored))
    if domains := [spec.labels[REVIEW_LABEL] for spec in stored if REVIEW_LABEL in spec.labels]:
        document = review_document(_with_given_domains(document, by_name), name, domains[0])
    app = convert_with_gaps(name, _with_flags(document, by_name), files, {}, findings, paths)
    present = {key: one for key in app.services if (one := by_name.get(key.replace(".", "-")))}
    services = {}
    payloads = {payload.name for payload in (*app.secrets, *app.configs)}
    for key, listed in app.services.items():
        service = with_deployed_members(listed, present.get(key), payloads)
        service = with_file_modes(service, present.get(key), {})
        spec = canonical_service(_with_stored_binds(service, present.get(key)))
        if app.name and (own := service.spec.update_config) and not own.failure_action:
            spec = _with_action(spec, "")  # `as_deployed` decides it
        written = document["services"][key]
        has_default = app.name and (key not in present or present[key].task_template.networks)
        if not (has_default or written.get("networks") or written.get("network_mode")):
            spec = replace(spec, task_template=replace(spec.task_template, networks=()))
        services[key] = replace(service, spec=replace(spec, name=present.get(key, spec).name))
    return Converted(document, with_services(app, services), present, tuple(findings.refusals))


def _with_given_domains(
    document: Mapping[str, Any], stored: Mapping[str, ServiceSpec]
) -> Mapping[str, Any]:
    """Add the domains that a review app's deploy did not take from the files."""
    services = dict(document["services"])
    for key, service in services.items():
        labels = stored[name].labels if (name := service_key(key)) in stored else {}
        if DOMAIN_LABEL in labels and (
            flag_domains(labels) or not service_routes(service).hosts
        ):
            services[key] = {**service, WIRE_DOMAIN_KEY: labels[DOMAIN_LABEL]}
    return {**document, "services": services}


def _with_flags(
    document: Mapping[str, Any], stored: Mapping[str, ServiceSpec]
) -> Mapping[str, Any]:
    """Add the domains of commands to the document, so the ingress can take over ports."""
    services = document.get("services")
    if not isinstance(services, Mapping):
        return document
    changed = dict(services)
    for key, service in services.items():
        spec = stored.get(str(key).replace(".", "-"))
        given = spec.labels if spec is not None else {}
        domains = flag_domains(given) or given.get(ADDED_DOMAINS)
        if domains and isinstance(service, Mapping) and service.get("ports"):
            deploy = service.get("deploy")
            labels = deploy.get("labels") if isinstance(deploy, Mapping) else None
            if not isinstance(labels, Mapping) or DOMAIN_LABEL not in labels:
                changed[key] = {WIRE_DOMAIN_KEY: domains, **service}
    return {**document, "services": changed}


def _with_stored_binds(service: AppService, stored: ServiceSpec | None) -> ServiceSpec:
    """Keep the deployed mounts for binds of the project directory."""
    targets = [normpath(bind.target) for bind in service.binds if not bind.config]
    if stored is None or not targets:
        return service.spec
    own = mounts_in(service.spec)
    listed = {normpath(mount.target) for mount in own}
    kept = (
        mount
        for mount in mounts_in(stored)
        if (target := normpath(mount.target)) not in listed
        if target in targets
        or (bind_path(mount) and any(path_below(target, top) for top in targets))
    )
    return with_mounts(service.spec, (*own, *kept))


def as_deployed(
    view: View, stored: ServiceSpec, shown: ServiceSpec, spec: ServiceSpec
) -> ServiceSpec:
    """Add the `shoal deploy` defaults to `spec` if the stored service uses them."""
    present = view.service_named(stored.name)
    spec = keeping_one_shot(spec, stored)
    has_defaults = shown.update_config is None and (
        stored.update_config is not None
        and with_update_defaults(view, shown, present).update_config == stored.update_config
    )
    if has_defaults or SHARE_VOLUMES in stored.labels.keys() - shown.labels.keys():
        spec = with_shared_volumes(spec)
    if has_defaults:
        return with_update_defaults(view, spec, present)
    if not _lacks_action(spec):
        return spec
    if _lacks_action(shown):  # the stored default depends on the release that deployed it
        return _with_action(spec, update_rule(stored).failure_action.value)
    return _with_action(spec, FailureAction.ROLLBACK.value)


def _lacks_action(spec: ServiceSpec) -> bool:
    return spec.update_config is not None and not spec.update_config.failure_action


def _with_action(spec: ServiceSpec, action: str) -> ServiceSpec:
    config = spec.update_config and replace(spec.update_config, failure_action=action)
    return replace(spec, update_config=config)


def edited_spec(view: View, key: str, before: Converted, after: Converted) -> ServiceSpec:
    """Return a service's stored spec with the differences between two documents."""
    wanted = after.app.services[key].spec
    if key not in before.stored:
        return with_update_defaults(view, with_shared_volumes(wanted), None)
    stored, shown = before.stored[key], before.app.services[key].spec
    old, new = (as_deployed(view, stored, shown, version) for version in (shown, wanted))
    if image_of(old) != image_of(new):
        stored = without_platforms(stored)
    if IMAGE_LABEL not in stored.labels:
        new = replace(new, labels={**new.labels, IMAGE_LABEL: old.labels[IMAGE_LABEL]})
    spec: ServiceSpec = merged(stored, old, new)
    if scale_settings(spec) != scale_settings(stored) and old.mode == new.mode:
        return with_open_replicas(spec)
    return spec
