"""The document under conversion, and the names and labels of what it declares. Pure."""

from collections.abc import Mapping

import msgspec

from manager.apps.compose.element import Element, did_you_mean
from shoal.model.apps.names import object_name
from shoal.model.stack_labels import APP_LABEL
from shoal.model.validate.network import NAME_LENGTH

_NAME_LENGTHS = {"networks": NAME_LENGTH, "secrets": 64, "configs": 64}


class Document(msgspec.Struct, frozen=True):
    """A loaded Compose document, and the contents of the files that it names.

    Attributes:
        app: empty when a service of no app is edited.
        written_paths: the paths of the project whose volumes hold data of the app.
        writable_paths: those that a service binds without `:ro`.
    """

    app: str
    root: Element
    files: Mapping[str, bytes]
    written_paths: frozenset[str] = frozenset()
    writable_paths: frozenset[str] = frozenset()

    def labels(self, given: Element) -> dict[str, str]:
        """Return the given labels and the one that makes an object part of the app."""
        return given.text_map() | ({APP_LABEL: self.app} if self.app else {})

    def name_of(self, section: str, key: str) -> str:
        """Return the name in the cluster of a top-level network, volume, secret or config."""
        declared = self.root[section][key]
        name, external = declared["name"].text(), declared["external"]
        if isinstance(external.value, Mapping):
            name = external["name"].text() or name
        name = name or (key if is_external(declared) or not self.app else f"{self.app}_{key}")
        return object_name(name, _NAME_LENGTHS[section]) if section in _NAME_LENGTHS else name

    def check_declared(self, section: str, key: str, user: Element) -> bool:
        """Whether a top-level section has the key; if not, `user` is refused."""
        declared = self.root[section].value
        known = declared if isinstance(declared, Mapping) else {}
        if key not in known:
            hint = did_you_mean(key, known) or "declare it there"
            user.refuse(f"{key!r} is not among the top-level {section}: {hint}")
        return key in known

    def read(self, path: str, user: Element) -> bytes | None:
        """Return a file of the project; if the client has not sent it, `user` is refused."""
        if path not in self.files:
            user.refuse(f"{path!r} is no regular file: create it, or correct the path")
        return self.files.get(path)


def is_external(declared: Element) -> bool:
    """Whether a top-level object exists apart from the app."""
    external = declared["external"]
    return isinstance(external.value, Mapping) or external.flag()


def note_settings_of_external(declared: Element, *keys: str) -> None:
    """Say that settings do not apply to an object that the app does not create."""
    for key in keys:
        if declared[key].value:
            declared[key].notice("not applied: what is external stays as it was created")
