"""Turns an edited Compose document into the target of a deploy. Pure.

The shown document and the edited one are both converted, and only what differs between
the two is carried over to the stored specs. So an edit changes nothing else: neither an image's
digest, nor a default that clients spell differently, nor what Compose cannot say.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from posixpath import normpath
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.bind_mounts import with_mounts
from manager.apps.bind_volumes import bind_volumes
from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.compose.conversion import convert_with_gaps
from manager.apps.compose.element import Findings
from manager.apps.compose.project_binds import path_below
from manager.apps.editing.merging import merged
from manager.apps.service_specs import (
    with_shared_volumes,
    with_update_defaults,
    without_platforms,
)
from manager.apps.target import Target, references_of, with_services
from manager.control.spec_defaults import canonical_service
from manager.view import View
from shoal.model.apps.compose_files import NOT_KEPT
from shoal.model.apps.one_shot import keeping_one_shot
from shoal.model.apps.project_binds import bind_path
from shoal.model.apps.versions import app_of, short_name
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.defaults import image_of, mounts_in
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.shoal_labels import SHARE_VOLUMES, flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL
from shoal.model.volumes.local_volumes import volume_warnings


class Converted(Struct, frozen=True):
    """A document, what it asks for, and the stored specs of its services by key."""

    document: Mapping[str, Any]
    app: AppSpec
    stored: Mapping[str, ServiceSpec]
    refusals: Sequence[str]


def converted(
    document: Mapping[str, Any], files: Mapping[str, bytes], stored: Sequence[ServiceSpec]
) -> Converted:
    """Convert a document for these services of one app, whose networks go by name."""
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
    """Add the domains of `--domain` to services with ports: the ingress may have taken some."""
    services = document.get("services")
    if not isinstance(services, Mapping):
        return document
    changed = dict(services)
    for key, service in services.items():
        spec = stored.get(str(key).replace(".", "-"))
        domains = flag_domains(spec.labels) if spec is not None else ""
        if domains and isinstance(service, Mapping) and service.get("ports"):
            deploy = service.get("deploy")
            labels = deploy.get("labels") if isinstance(deploy, Mapping) else None
            if not isinstance(labels, Mapping) or DOMAIN_LABEL not in labels:
                changed[key] = {WIRE_DOMAIN_KEY: domains, **service}
    return {**document, "services": changed}


def _with_stored_binds(service: AppService, stored: ServiceSpec | None) -> ServiceSpec:
    """Binds of the project's folder keep the mounts that their deploy has given them."""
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
    """Give `spec` the defaults of `shoal deploy`, if the service has them beside its file."""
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
    """Return what the edit changes, or refuse it with every reason."""
    old, new = before.app, after.app
    changed = replace(
        new,
        networks=tuple(one for one in new.networks if one not in old.networks),
        secrets=tuple(one for one in new.secrets if one not in old.secrets),
        configs=tuple(one for one in new.configs if one not in old.configs),
        external_volumes=new.external_volumes - old.external_volumes,
        notices=(
            *(one for one in new.notices if one not in old.notices),
            *_unbuilt(before, after),
        ),
    )
    refusals = [one for one in after.refusals if one not in before.refusals]
    if refusals := list(_lacking(changed, before, after)) or refusals:
        raise InvalidArgument.listing(refusals)
    renewed = {one.name for one in changed.configs}
    chosen = _chosen(before, after, renewed)
    services = {
        service.spec.name: replace(
            service,
            spec=_with_newest_configs(_spec(view, key, before, after), renewed),
            depends_on=tuple(
                replace(one, service=new.services[one.service].spec.name)
                for one in service.depends_on
                if one.service in chosen
            ),
        )
        for key, service in new.services.items()
        if key in chosen
    }
    staying = {one.name for one in after.stored.values()}
    removed = tuple(one.name for one in before.stored.values() if one.name not in staying)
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
    """Return the services that change or restart with one, and those that they depend on."""
    chosen: set[str] = set()
    for key, service in after.app.services.items():
        follows = _uses(service, renewed) or any(
            one.restart and one.service in chosen for one in service.depends_on
        )
        if service != before.app.services.get(key) or (follows and key in after.stored):
            chosen.add(key)
    for key, service in reversed(list(after.app.services.items())):
        if key in chosen:
            chosen.update(
                one.service for one in service.depends_on if one.service in after.stored
            )
    return chosen


def _uses(service: AppService, configs: Container[str]) -> bool:
    return any(
        kind == "config" and name in configs for kind, name in references_of(service.spec)
    )


def _spec(view: View, key: str, before: Converted, after: Converted) -> ServiceSpec:
    wanted = after.app.services[key].spec
    if key not in before.stored:
        return with_update_defaults(view, with_shared_volumes(wanted), None)
    stored, shown = before.stored[key], before.app.services[key].spec
    old, new = (as_deployed(view, stored, shown, one) for one in (shown, wanted))
    if image_of(old) != image_of(new):
        stored = without_platforms(stored)
    if IMAGE_LABEL not in stored.labels:
        new = replace(new, labels={**new.labels, IMAGE_LABEL: old.labels[IMAGE_LABEL]})
    spec: ServiceSpec = merged(stored, old, new)
    return spec


def _with_newest_configs(spec: ServiceSpec, renewed: Container[str]) -> ServiceSpec:
    """The planner looks up by name what has no id."""
    if (container := spec.task_template.container_spec) is None:
        return spec
    configs = tuple(
        replace(one, config_id="") if one.config_name in renewed else one
        for one in container.configs
    )
    template = replace(spec.task_template, container_spec=replace(container, configs=configs))
    return replace(spec, task_template=template)


def _new_builds(before: Converted, after: Converted) -> Iterator[str]:
    for key, service in after.document["services"].items():
        earlier = before.document["services"].get(key, {})
        if service.get("build") not in (None, earlier.get("build")):
            yield key


def _unbuilt(before: Converted, after: Converted) -> Iterator[str]:
    for key in _new_builds(before, after):
        yield (
            f"services.{key}.build: the text is kept, but nothing is built here: that takes"
            " `shoal deploy` in the project's folder"
        )


def _lacking(changed: AppSpec, before: Converted, after: Converted) -> Iterator[str]:
    """Yield a refusal for each change that needs something from the project's folder."""
    for kind, payloads in (("secret", changed.secrets), ("config", changed.configs)):
        for one in payloads:
            if one.data.endswith(NOT_KEPT.encode()):
                yield (
                    f"{kind} {one.name}: its content is not here: create it first and declare"
                    " it as external, or use `shoal deploy`"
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
