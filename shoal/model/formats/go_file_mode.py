"""The bits of Go's `os.FileMode` as BuildKit sends them; the low nine are as on Unix. Pure."""

DIRECTORY, SYMLINK, DEVICE, FIFO, SOCKET = 1 << 31, 1 << 27, 1 << 26, 1 << 25, 1 << 24
CHARACTER_DEVICE = 1 << 21
_SPECIAL_BITS = ((1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000))


def from_permissions(mode: int) -> int:
    """Return Go's bits for the permissions of a Unix mode, with setuid, setgid and sticky."""
    if not mode & 0o7000:
        return mode & 0o777
    return mode & 0o777 | sum(bit for bit, special in _SPECIAL_BITS if mode & special)


def to_permissions(mode: int) -> int:
    """Return the Unix permissions of Go's mode, with setuid, setgid and sticky."""
    if not mode >> 9:
        return mode
    return mode & 0o777 | sum(special for bit, special in _SPECIAL_BITS if mode & bit)
