"""Converts secrets, configs and project files that are mounted read-only. Pure.

Names never depend on contents: with the label `shoal.replace`, new data creates a new object of
the same name, and the old one is kept for rollbacks.
"""

import hashlib
import posixpath
import re
from collections.abc import Iterator

from manager.apps.compose.app_spec import MountedFile
from manager.apps.compose.document import Document, is_external, note_settings_of_external
from manager.apps.compose.element import Element
from manager.apps.compose.payload_directories import member_file, member_name, members_of
from manager.apps.compose.spec_checks import refusing
from shoal.model.apps.files.compose_files import PROGRAMS
from shoal.model.shoal_labels import REPLACE
from shoal.model.spec.secrets_and_configs import Driver, PayloadSpec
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
        templating = declared["template_driver"].choice("golang")
        for own_name, data in _contents(document, declared, section, name).items():
            spec = PayloadSpec(
                name=own_name,
                labels={REPLACE: "true", **document.labels(declared["labels"])},
                data=data or b"",
                templating=Driver(name=templating) if templating else None,
            )
            if data is not None:
                _check(declared, spec, section)
            if data == b"" and own_name == name:
                declared.notice("it is empty, so services get an empty file")
            if found.setdefault(own_name, spec) != spec:
                declared.refuse(f"the name {name!r} is used twice: give each its own name")
    return tuple(found.values())


def _contents(
    document: Document, declared: Element, section: str, name: str
) -> dict[str, bytes | None]:
    """Return the data of a secret or config by name; a directory has several."""
    members = members_of(declared["file"].text(), document.files)
    if not members or declared["content"].is_given or declared["environment"].is_given:
        return {name: _data(document, declared, section)}
    return {member_name(name, member): document.files[path] for member, path in members.items()}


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
    if len(spec.data) >= limit:
        element.refuse(
            f"it has {len(spec.data)} bytes, and {section} must have less than {limit}:"
            " put it into a volume or the image"
        )
    else:
        with refusing(element):
            check_spec(spec, section.removesuffix("s"), limit, may_be_empty=True)


def mounted_files(document: Document, service: Element) -> Iterator[MountedFile]:
    """Yield the secrets and configs of a service, in the order of the docker CLI."""
    for section in _LIMITS:
        for file in sorted(_listed_files(document, service, section), key=lambda one: one.name):
            members = members_of(file.path, document.files).items()
            yield from [member_file(file, *member) for member in members] or [file]


def _listed_files(document: Document, service: Element, section: str) -> Iterator[MountedFile]:
    for item in service[section].items():
        key, mode = item["source"].text(), item["mode"].file_mode()
        target, uid, gid = item["target"].text() or key, item["uid"].text(), item["gid"].text()
        if document.check_declared(section, key, item):
            declared = document.root[section][key]
            yield MountedFile(
                section=section,
                name=document.name_of(section, key),
                target=target,
                key=key,
                path="" if is_external(declared) else declared["file"].text(),
                uid=uid,
                gid=gid,
                mode=mode,
            )


def config_of_bind(document: Document, bind: Element) -> tuple[PayloadSpec, MountedFile]:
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
            f"{source!r} has a private key and becomes a config, which managers store"
            " unencrypted: list it under secrets instead"
        )
    return spec, MountedFile(
        section="configs",
        name=spec.name,
        target=bind["target"].text(),
        path=source,
        is_bind=True,
        default_mode=_EXECUTABLE if data.startswith(PROGRAMS) else _READABLE,
    )
