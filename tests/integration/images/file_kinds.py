"""The kinds of file in `<state>/images`, and what damage to each must cost.

`test_damaged_files.py` damages each kind in a store; the test of the whole state directory can
take `IMAGE_FILES` to know that a path has a row.
"""

import re
from dataclasses import dataclass

_HEX = "[0-9a-f]{64}"


@dataclass(frozen=True)
class ImageFile:
    """A kind of file.

    Attributes:
        pattern: matches its path below the state directory. Blobs of all kinds share one.
        found: when damage shows: at the `start`, at the `use` that reads all of it, or `never`.
        is_rebuilt: the node repairs it from its own disk. Otherwise it is set aside and
            reported, until the image is pulled, loaded or built again.
    """

    pattern: str
    found: str
    is_rebuilt: bool

    def matches(self, path: str) -> bool:
        return re.fullmatch(self.pattern, path) is not None


IMAGE_FILES = {
    "catalog": ImageFile(r"images/catalog\.json", "start", is_rebuilt=True),
    "catalog copy": ImageFile(r"images/catalog\.copy", "start", is_rebuilt=True),
    "configuration": ImageFile(f"images/blobs/sha256/{_HEX}", "start", is_rebuilt=False),
    "manifest": ImageFile(f"images/blobs/sha256/{_HEX}", "start", is_rebuilt=False),
    "composed manifest": ImageFile(f"images/blobs/sha256/{_HEX}", "start", is_rebuilt=True),
    "index": ImageFile(f"images/blobs/sha256/{_HEX}", "start", is_rebuilt=True),
    "layer blob": ImageFile(f"images/blobs/sha256/{_HEX}", "use", is_rebuilt=False),
    "signatures": ImageFile(
        rf"images/blobs/sha256/{_HEX}\.signatures", "use", is_rebuilt=False
    ),
    "layer size": ImageFile(rf"images/layers/{_HEX}\.json", "start", is_rebuilt=True),
    "layer digests": ImageFile(rf"images/layers/{_HEX}\.digests", "use", is_rebuilt=True),
    "layer recipe": ImageFile(rf"images/layers/{_HEX}\.{_HEX}", "never", is_rebuilt=True),
    "layer's gzip": ImageFile(rf"images/layers/{_HEX}\.gzip-{_HEX}", "never", is_rebuilt=True),
    "unpacked file": ImageFile(f"images/layers/{_HEX}/.+", "use", is_rebuilt=True),
    "unfinished work": ImageFile("images/tmp/.+", "never", is_rebuilt=True),
}
