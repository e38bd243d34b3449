"""Compares POSIX paths as text. Pure."""


def is_within(path: str, directory: str) -> bool:
    """Whether a path is the directory or lies below it."""
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")
