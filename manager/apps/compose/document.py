"""The Compose document being converted, with its objects' names and labels. Pure."""

from collections.abc import Mapping

import msgspec

from manager.apps.compose.element import Element
from shoal.model.apps.names import object_name
from shoal.model.formats.wording import did_you_mean
from shoal.model.stack_labels import APP_LABEL
from shoal.model.validate.network import NAME_LENGTH

_NAME_LENGTHS = {"networks": NAME_LENGTH, "secrets": 64, "configs": 64}


class Document(msgspec.Struct, frozen=True):
    """A loaded Compose document and the contents of the files that it references.

    Attributes:
        app: empty when editing a service that belongs to no app.
        written_paths: the project paths whose volumes hold app data.
        writable_paths: the project paths that a service binds without `:ro`.
    """

    app: str
    root: Element
    files: Mapping[str, bytes]
    written_paths: frozenset[str] = frozenset()
    writable_paths: frozenset[str] = frozenset()

    def labels(self, given: Element) -> dict[str, str]:
        """Return the given labels plus the app label."""
        return given.text_map() | ({APP_LABEL: self.app} if self.app else {})

    def name_of(self, section: str, key: str) -> str:
        """Return the cluster name of a top-level network, volume, secret or config."""
        declared = self.root[section][key]
        name, external = declared["name"].text(), declared["external"]
        if isinstance(external.value, Mapping):
            name = external["name"].text() or name
        name = name or (key if is_external(declared) or not self.app else f"{self.app}_{key}")
        return object_name(name, _NAME_LENGTHS[section]) if section in _NAME_LENGTHS else name

    def check_declared(self, section: str, key: str, user: Element) -> bool:
        """Whether `key` is declared in a top-level section; if not, report it at `user`."""
        declared = self.root[section].value
        known = declared if isinstance(declared, Mapping) else {}
        if key not in known:
            hint = did_you_mean(key, known) or "declare it there"
            hint += ", or store it with `shoal secret set`" * (
                section == "secrets" and not known
            )
            user.refuse(f"{key!r} is not among the top-level {section}: {hint}")
        return key in known

    def read(self, path: str, user: Element) -> bytes | None:
        """Return a project file's content; report an error at `user` if it is missing."""
        if path not in self.files:
            user.refuse(f"{path!r} is not a regular file: create it, or correct the path")
        return self.files.get(path)


def is_external(declared: Element) -> bool:
    """Whether a top-level object is external."""
    external = declared["external"]
    return isinstance(external.value, Mapping) or external.flag()


def note_settings_of_external(declared: Element, *keys: str) -> None:
    """Add a notice for each setting that does not apply to an external object."""
    for key in keys:
        if declared[key].value:
            declared[key].notice("not applied: Shoal does not change external objects")
