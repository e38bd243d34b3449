"""Turns an edited Compose file into specs. Pure.

The file as it was shown and the edited one are both converted, and only what differs between
the two is carried over to the stored spec. So an edit changes nothing else: neither an image's
digest, nor a default that clients spell differently, nor what Compose cannot say.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.service_specs import with_shared_volumes, without_platforms
from manager.compose.conversion import MAX_SERVICES
from manager.compose.document import Document
from manager.compose.element import Element, Findings, TooManyRefusals
from manager.compose.mounts import volume_options
from manager.compose.networks import further_names
from manager.compose.service import convert_service
from manager.control.spec_defaults import canonical_service
from manager.editing.merging import merged
from shoal.model.apps import app_of, short_name
from shoal.model.compose.compose_text import compose_text
from shoal.model.compose.interpolation import Interpolator
from shoal.model.compose.key_paths import KeyPath, WrongValue, convert_tree, format_path
from shoal.model.compose.long_form import LONG_FORM, RESOURCE_KINDS
from shoal.model.compose.yaml_documents import parse_documents
from shoal.model.defaults import image_of
from shoal.model.errors import InvalidArgument
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL

MAX_CHARACTERS = 1 << 20
_OF_PROJECTS = ("build", "depends_on", "develop", "profiles", "pull_policy")
_NEEDS_DEPLOY = "only services can be edited here: use `shoal deploy` for this"


class Edit(Struct, frozen=True):
    """The specs that a file asks for; their networks go by name."""

    specs: Sequence[ServiceSpec]
    notices: Sequence[str]


def edited(stored: Sequence[ServiceSpec], text: str) -> Edit:
    """Apply the file to services of one app, or refuse it with every reason."""
    if len(text) > MAX_CHARACTERS:
        raise InvalidArgument(f"the file is larger than {MAX_CHARACTERS >> 20} MiB")
    app, by_key = app_of(stored[0].labels), {short_name(spec): spec for spec in stored}
    known, found = Findings(), Findings()
    before = _specs(app, compose_text(stored), by_key, known)
    after = _specs(app, text.removeprefix("\ufeff"), by_key, found)
    if refusals := [one for one in found.refusals if one not in known.refusals]:
        raise InvalidArgument.listing(refusals)
    specs = [
        _changed(by_key[key], before[key], spec) if key in before else with_shared_volumes(spec)
        for key, spec in after.items()
    ]
    return Edit(specs, [one for one in found.notices if one not in known.notices])


def _changed(stored: ServiceSpec, before: ServiceSpec, after: ServiceSpec) -> ServiceSpec:
    if image_of(before) != image_of(after):
        stored = without_platforms(stored)
    if IMAGE_LABEL not in stored.labels:
        after = replace(after, labels={**after.labels, IMAGE_LABEL: before.labels[IMAGE_LABEL]})
    spec: ServiceSpec = merged(stored, before, after)
    return spec


def _long_form(text: str, findings: Findings) -> dict[str, Any]:
    def warn(path: KeyPath, sentence: str) -> None:
        Element(None, format_path(path), findings).notice(sentence)

    documents, variables = parse_documents(text, "the file"), Interpolator()
    if len(documents) != 1:
        raise InvalidArgument("the file must be one YAML document with `services:`")
    try:
        written = variables.tree(documents[0].content, {})
        if variables.unset:
            raise InvalidArgument(
                f"the variable {min(variables.unset)} has no value here: write the value"
                " itself, or $$ for a dollar sign"
            )
        return dict(convert_tree(written, LONG_FORM, warn))
    except WrongValue as error:
        raise InvalidArgument(f"{documents[0].position(error.path)}: {error}") from error


def _specs(
    app: str, text: str, stored: Mapping[str, ServiceSpec], findings: Findings
) -> dict[str, ServiceSpec]:
    document = Document(app, Element(_long_form(text, findings), "", findings), {})
    services = document.root["services"].entries()
    if not 0 < len(services) <= MAX_SERVICES:
        raise InvalidArgument(f"services: give 1 to {MAX_SERVICES}, not {len(services)}")
    try:
        _check_declarations(document)
        aliases = further_names(document)
        specs = {key: _spec(document, key, aliases.get(key, ()), stored) for key in services}
        document.root.refuse_unknown_keys()
    except TooManyRefusals:
        raise InvalidArgument.listing(tuple(findings.refusals)) from None
    return specs


def _check_declarations(document: Document) -> None:
    """Networks, secrets and configs are only named; the settings of volumes are in specs."""
    document.root["name"].settle()
    document.root["version"].settle()
    for section in RESOURCE_KINDS:
        for key, declared in document.root[section].entries().items():
            document.name_of(section, key)
            if section == "volumes":
                volume_options(document, key)
                continue
            for name, setting in declared.entries().items():
                if name not in ("name", "external"):
                    setting.refuse_if_set(_NEEDS_DEPLOY)


def _spec(
    document: Document, key: str, aliases: Sequence[str], stored: Mapping[str, ServiceSpec]
) -> ServiceSpec:
    service = document.root["services"][key]
    for name in _OF_PROJECTS:
        service[name].refuse_if_set(_NEEDS_DEPLOY)
    spec = canonical_service(convert_service(document, key, "", aliases).spec)
    has_default = document.app and (key not in stored or stored[key].task_template.networks)
    if has_default or service["networks"].value or service["network_mode"].value:
        return spec
    return replace(spec, task_template=replace(spec.task_template, networks=()))
