"""How the archive of a layer marks deleted files, and which extended attributes it keeps.

Imports no third-party library, because isolated programs use it.
"""

from typing import Final

WHITEOUT: Final = ".wh."
"""In front of the name of a deleted file."""
OPAQUE_MARKER: Final = ".wh..wh..opq"
"""A file of this name hides what earlier layers have in its directory."""
KEPT_ATTRIBUTES: Final = ("user.", "security.capability")
OVERLAY_ATTRIBUTES: Final = "user.overlay."
"""Rootless Buildah left these in its layers. Overlay must never get them from an archive."""


def is_layer_attribute(name: str) -> bool:
    return name.startswith(KEPT_ATTRIBUTES) and not name.startswith(OVERLAY_ATTRIBUTES)
