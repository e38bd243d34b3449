"""Makes `Path.exists`, `Path.is_dir` and their like raise an error that leaves the answer open.

pathlib answers False after any error: an I/O error, a lack of memory or of permission. A host
would then take its data for missing, and make it anew or delete what depends on it. Importing
`shoal` applies this, so that no caller can forget it. `os.path.exists` still never raises.
"""

import errno
import stat
from collections.abc import Callable
from pathlib import Path

MISSING = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})
"""The errors that show that a path leads to no file."""


def raise_path_errors() -> None:
    """Replace the methods, for the whole process."""
    for name, method in {
        "exists": _check(lambda _: True),
        "is_dir": _check(stat.S_ISDIR),
        "is_file": _check(stat.S_ISREG),
        "is_socket": _check(stat.S_ISSOCK),
        "is_fifo": _check(stat.S_ISFIFO),
        "is_block_device": _check(stat.S_ISBLK),
        "is_char_device": _check(stat.S_ISCHR),
        "is_symlink": _check(stat.S_ISLNK, follows=False),
    }.items():
        setattr(Path, name, method)


def _check(has_type: Callable[[int], bool], *, follows: bool = True) -> Callable[[Path], bool]:
    def check(path: Path, *, follow_symlinks: bool = follows) -> bool:
        try:
            return has_type(path.stat(follow_symlinks=follow_symlinks).st_mode)
        except OSError as error:
            if error.errno not in MISSING:
                raise
            return False
        except ValueError:  # no file has a null byte in its name
            return False

    return check
