"""The owner's consent to replace files that both the project and the app have changed. Pure.

A mount label carries it to the node. It lists one key for each edit, so it covers no other file
and no later edit, and shows neither names nor the digests of single files.
"""

import hashlib
import posixpath
import re
from typing import NamedTuple

MAX_REPLACEMENTS = 500
"""The limit for one volume in one deploy."""

_LABEL = re.compile(
    rf"([0-9a-f]{{8}}):([0-9a-f]{{12}}(?:,[0-9a-f]{{12}}){{0,{MAX_REPLACEMENTS - 1}}})"
)
_MAX_STEM_BYTES = 200


class Replacements(NamedTuple):
    """The accepted edits of one volume. `id` is part of the names of the app's copies."""

    id: str = ""
    keys: frozenset[str] = frozenset()

    @classmethod
    def of_label(cls, label: str) -> Replacements:
        """Read a label. One that is invalid accepts nothing."""
        match = _LABEL.fullmatch(label)
        return cls(match[1], frozenset(match[2].split(","))) if match else cls()

    @classmethod
    def for_version(cls, number: int, keys: frozenset[str]) -> Replacements:
        """Give the edits an ID that visitors of a served directory cannot guess."""
        return cls(hashlib.sha256(f"{number}{sorted(keys)}".encode()).hexdigest()[:8], keys)

    @property
    def label(self) -> str:
        return f"{self.id}:{','.join(sorted(self.keys))}"

    def copy_of(self, path: str) -> str:
        """Return where the app's version stays. Patterns such as `*` and `*.conf` miss it.

        >>> Replacements("0a1b2c3d").copy_of("conf.d/site.conf")
        'conf.d/.site.conf.app-0a1b2c3d'
        """
        directory, name = posixpath.split(path)
        stem = name.encode(errors="surrogateescape")[:_MAX_STEM_BYTES].decode(errors="ignore")
        return posixpath.join(directory, f".{stem}.app-{self.id}")


def edit_key(path: str, sent: str, edited: str) -> str:
    """Identify an edit by the file's digests in hex; `sent` is empty for a new file."""
    text = f"{sent}>{edited}:{path}"
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:12]
