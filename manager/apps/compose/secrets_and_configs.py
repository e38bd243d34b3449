"""Converts secrets, configs and project files that are mounted read-only. Pure.

Names never depend on contents: with the label `shoal.replace`, new data creates a new object of
the same name, and the old one is kept for rollbacks.
"""

import hashlib
import posixpath
import re
from collections.abc import Iterator

from manager.apps.compose.document import Document, is_external, note_settings_of_external
from manager.apps.compose.element import Element
from manager.apps.compose.spec_checks import refusing
from shoal.model.apps.compose_files import PROGRAMS
from shoal.model.shoal_labels import REPLACE
from shoal.model.spec.secrets_and_configs import Driver, PayloadSpec
from shoal.model.spec.task import ConfigReference, ReferenceFile, SecretReference
from shoal.model.stack_labels import APP_LABEL
from shoal.model.validate.secrets_and_configs import CONFIG_BYTES, SECRET_BYTES, check_spec

_LIMITS = {"secrets": SECRET_BYTES, "configs": CONFIG_BYTES}
_READABLE, _EXECUTABLE = 0o444, 0o555
_READABLE_PART_OF_NAME = 55


def payload_specs(document: Document, section: str) -> tuple[PayloadSpec, ...]:
    """Return the `secrets` or `configs` that the app creates."""
    found: dict[str, PayloadSpec] = {}
    for key, declared in document.root[section].entries().items():
        name = document.name_of(section, key)
        for option in ("driver", "driver_opts"):
            declared[option].refuse_if_set("drivers are not supported: use file or environment")
        if is_external(declared):
            keys = ("file", "content", "environment", "labels", "template_driver")
            note_settings_of_external(declared, *keys)
            continue
        data, templating = (
            _data(document, declared, section),
            declared["template_driver"].choice("golang"),
        )
        spec = PayloadSpec(
            name=name,
            labels={REPLACE: "true", **document.labels(declared["labels"])},
            data=data or b"",
            templating=Driver(name=templating) if templating else None,
        )
        if data is not None:
            _check(declared, spec, section)
        if found.setdefault(name, spec) != spec:
            declared.refuse(f"the name {name!r} is used twice: give each its own name")
    return tuple(found.values())


def _data(document: Document, declared: Element, section: str) -> bytes | None:
    file, content = declared["file"], declared["content"]
    if declared["environment"].is_given:
        declared["environment"].refuse(
            "managers cannot read your environment variables: send it as content"
        )
        return None
    if file.is_given == content.is_given:
        hint = ", or store it with `shoal secret set`" * (
            section == "secrets" and not file.is_given
        )
        declared.refuse(f"set one of file, content, environment and external{hint}")
        return None
    return document.read(file.text(), file) if file.is_given else content.text().encode()


def _check(element: Element, spec: PayloadSpec, section: str) -> None:
    limit = _LIMITS[section]
    if not spec.data:
        element.refuse(f"{section} cannot be empty: add content, or remove it")
    elif len(spec.data) >= limit:
        element.refuse(
            f"it has {len(spec.data)} bytes, and {section} must have less than {limit}:"
            " put it into a volume or the image"
        )
    else:
        with refusing(element):
            check_spec(spec, section.removesuffix("s"), limit)


def secret_references(document: Document, service: Element) -> tuple[SecretReference, ...]:
    """Return the secrets of a service, in the order of the docker CLI."""
    found = sorted(_references(document, service, "secrets"), key=lambda one: one[0])
    return tuple(SecretReference(secret_name=name, file=file) for name, file in found)


def config_references(document: Document, service: Element) -> tuple[ConfigReference, ...]:
    """Return the configs of a service, in the order of the docker CLI."""
    found = sorted(_references(document, service, "configs"), key=lambda one: one[0])
    return tuple(ConfigReference(config_name=name, file=file) for name, file in found)


def _references(
    document: Document, service: Element, section: str
) -> Iterator[tuple[str, ReferenceFile]]:
    for item in service[section].items():
        key, mode = item["source"].text(), item["mode"].file_mode()
        file = ReferenceFile(
            name=item["target"].text() or key,
            uid=item["uid"].text() or "0",
            gid=item["gid"].text() or "0",
            mode=_READABLE if mode is None else mode,
        )
        if document.check_declared(section, key, item):
            yield document.name_of(section, key), file


def config_of_bind(document: Document, bind: Element) -> tuple[PayloadSpec, ConfigReference]:
    """Return the config that distributes a project file to every node."""
    source = bind["source"].text()
    path, data = posixpath.normpath(source), document.files[source]
    readable = re.sub(r"[^a-zA-Z0-9_.-]", "-", f"{document.app}_{posixpath.basename(path)}")
    unique = hashlib.sha256(f"{document.app}/{path}".encode()).hexdigest()[:8]
    spec = PayloadSpec(
        name=f"{readable[:_READABLE_PART_OF_NAME]}-{unique}",
        labels={APP_LABEL: document.app, REPLACE: "true"},
        data=data,
    )
    _check(bind, spec, "configs")
    if b"PRIVATE KEY-----" in data:
        bind.notice(
            f"{source!r} has a private key and becomes a config, which `docker config inspect`"
            " shows: list it under secrets instead"
        )
    mode = _EXECUTABLE if data.startswith(PROGRAMS) else _READABLE
    file = ReferenceFile(name=bind["target"].text(), uid="0", gid="0", mode=mode)
    return spec, ConfigReference(config_name=spec.name, file=file)
