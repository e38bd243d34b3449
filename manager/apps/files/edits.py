"""Turns an edited Compose document into the target of a deploy. Pure.

Both the original and the edited document are converted, and only their difference is applied to
the stored specs. So an edit changes nothing else: not an image's digest, a default that clients
spell differently, or a setting that Compose cannot express.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from posixpath import normpath
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.compose.conversion import convert_with_gaps
from manager.apps.compose.element import Findings
from manager.apps.compose.project_binds import path_below
from manager.apps.intents.target import Target, references_of, with_services
from manager.apps.specs.merging import merged
from manager.apps.specs.service_specs import (
    with_shared_volumes,
    with_update_defaults,
    without_platforms,
)
from manager.apps.specs.spec_entries import with_current_payloads
from manager.apps.volumes.bind_mounts import with_mounts
from manager.apps.volumes.bind_volumes import bind_volumes
from manager.control.spec_defaults import canonical_service
from manager.view import View
from shoal.model.apps.compose_files import NOT_KEPT
from shoal.model.apps.one_shot import keeping_one_shot
from shoal.model.apps.project_binds import bind_path
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.manual import with_open_replicas
from shoal.model.autoscaling.settings import scale_settings
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.defaults import image_of, mounts_in
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.shoal_labels import ADDED_DOMAINS, SHARE_VOLUMES, flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL
from shoal.model.volumes.local_volumes import volume_warnings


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
    app = convert_with_gaps(name, _with_flags(document, by_name), files, {}, findings, paths)
    present = {key: one for key in app.services if (one := by_name.get(key.replace(".", "-")))}
    services = {}
    for key, service in app.services.items():
        spec = canonical_service(_with_stored_binds(service, present.get(key)))
        written = document["services"][key]
        has_default = app.name and (key not in present or present[key].task_template.networks)
        if not (has_default or written.get("networks") or written.get("network_mode")):
            spec = replace(spec, task_template=replace(spec.task_template, networks=()))
        services[key] = replace(service, spec=replace(spec, name=present.get(key, spec).name))
    return Converted(document, with_services(app, services), present, tuple(findings.refusals))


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
    return with_update_defaults(view, spec, present) if has_defaults else spec


def edit_target(view: View, before: Converted, after: Converted) -> Target:
    """Return the deploy target for an edit, or raise with all refusals."""
    old, new = before.app, after.app
    changed = replace(
        new,
        networks=tuple(network for network in new.networks if network not in old.networks),
        secrets=tuple(secret for secret in new.secrets if secret not in old.secrets),
        configs=tuple(config for config in new.configs if config not in old.configs),
        external_volumes=new.external_volumes - old.external_volumes,
        notices=(
            *(notice for notice in new.notices if notice not in old.notices),
            *_unbuilt(before, after),
        ),
    )
    refusals = [refusal for refusal in after.refusals if refusal not in before.refusals]
    if refusals := list(_lacking(changed, before, after)) or refusals:
        raise InvalidArgument.listing(refusals)
    renewed = {config.name for config in changed.configs}
    chosen = _chosen(before, after, renewed)
    services = {
        service.spec.name: replace(
            service,
            spec=with_current_payloads(edited_spec(view, key, before, after), (), renewed),
            depends_on=tuple(
                replace(dependency, service=new.services[dependency.service].spec.name)
                for dependency in service.depends_on
                if dependency.service in chosen
            ),
        )
        for key, service in new.services.items()
        if key in chosen
    }
    staying = {spec.name for spec in after.stored.values()}
    removed = tuple(spec.name for spec in before.stored.values() if spec.name not in staying)
    notices = (*changed.notices, *_new_volume_warnings(view, services))
    return Target(
        app=replace(changed, services=services, notices=notices), removed=removed, is_edit=True
    )


def _new_volume_warnings(view: View, services: Mapping[str, AppService]) -> Iterator[str]:
    """Yield the warnings of `shoal deploy` that the edit causes."""
    for name, service in services.items():
        present = view.service_named(name)
        known = list(volume_warnings(present.spec)) if present else []
        for warning in volume_warnings(service.spec):
            if warning not in known:
                yield f"service {short_name(service.spec)}: {warning}"


def _chosen(before: Converted, after: Converted, renewed: Container[str]) -> set[str]:
    """Return the services that change or restart, and their dependencies."""
    chosen: set[str] = set()
    for key, service in after.app.services.items():
        follows = _uses(service, renewed) or any(
            dependency.restart and dependency.service in chosen
            for dependency in service.depends_on
        )
        if service != before.app.services.get(key) or (follows and key in after.stored):
            chosen.add(key)
    for key, service in reversed(list(after.app.services.items())):
        if key in chosen:
            chosen.update(
                dependency.service
                for dependency in service.depends_on
                if dependency.service in after.stored
            )
    return chosen


def _uses(service: AppService, configs: Container[str]) -> bool:
    return any(
        kind == "config" and name in configs for kind, name in references_of(service.spec)
    )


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


def _new_builds(before: Converted, after: Converted) -> Iterator[str]:
    for key, service in after.document["services"].items():
        earlier = before.document["services"].get(key, {})
        if service.get("build") not in (None, earlier.get("build")):
            yield key


def _unbuilt(before: Converted, after: Converted) -> Iterator[str]:
    for key in _new_builds(before, after):
        yield (
            f"services.{key}.build: saved, but not built: run `shoal deploy` in the"
            " project's folder to build it"
        )


def _lacking(changed: AppSpec, before: Converted, after: Converted) -> Iterator[str]:
    """Yield a refusal for each change that needs the project's local files."""
    for kind, payloads in (("secret", changed.secrets), ("config", changed.configs)):
        for payload in payloads:
            if payload.data.endswith(NOT_KEPT.encode()):
                yield (
                    f"{kind} {payload.name}: its content is not here: create it first and"
                    " declare it as external, or use `shoal deploy`"
                )
    for key, service in after.app.services.items():
        earlier = before.app.services.get(key)
        is_deployed = earlier is not None and (key in before.stored or service == earlier)
        for bind in service.binds:
            if not bind.config and not (earlier and is_deployed and bind in earlier.binds):
                yield (
                    f"services.{key}.volumes: {bind.path} is in the project's folder, which is"
                    " not here: add or change this bind with `shoal deploy`"
                )
    for key in _new_builds(before, after):
        was_built = "build" in before.document["services"].get(key, {})
        if not was_built and "image" not in after.document["services"][key]:
            yield f"services.{key}.build: give an image, or build it with `shoal deploy`"
