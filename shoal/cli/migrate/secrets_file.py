"""The file in which the user supplies the Swarm's secrets, which the API does not return.

Values are read literally: passwords often contain characters that YAML and dotenv would
interpret.
"""

import os
import re
from collections.abc import Collection
from pathlib import Path

from shoal.common.compose.dotenv import parse_raw
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_file

_FROM_FILE = ":file"
_AMBIGUOUS = re.compile(r"""\s.*|.*\s|".*"|'.*'""")
_MAX_BYTES = 16 << 20
_HEADER = """\
# Docker Swarm does not expose its secrets. Fill them in, and delete this file after the import.
#   NAME=value       the rest of the line, literally: no quotes, no line break at its end
#   NAME:file=path   the bytes of a file; the path starts at this file's folder
# A running task has its own: docker exec CONTAINER cat /run/secrets/TARGET > path
"""


def ask_secrets(
    file: Path, names: Collection[str], optional: Collection[str] = ()
) -> dict[str, bytes]:
    """Return the file's values; add a line for each of `names` that it lacks."""
    if not names and not optional:
        return {}
    try:
        text = decode_file(_read(file), str(file)) if file.exists() else _HEADER
        given = _parse(text, file)
        if absent := [
            n for n in sorted(names) if n not in given and n + _FROM_FILE not in given
        ]:
            lines = [text.removesuffix("\n"), *(f"{name}=" for name in absent), ""]
            _write(file, "\n".join(lines))
        values = {name: given.get(name, "").encode() for name in (*names, *optional)}
        for name in values:
            if path := given.get(name + _FROM_FILE, "").strip():
                if values[name]:
                    raise InvalidArgument(f"{file}: {name} has a value and a file: keep one")
                values[name] = _read(file.parent / os.path.expanduser(path))
    except OSError as error:
        raise InvalidArgument(
            f"secrets: cannot use {error.filename or file}: {error.strerror}"
        ) from error
    return {name: value for name, value in values.items() if value}


def _parse(text: str, file: Path) -> dict[str, str]:
    """Parse the file, rejecting a pasted multi-line key: only its first line would be kept."""
    for number, line in enumerate(text.split("\n"), 1):
        if "=" not in line and line.strip() and not line.lstrip().startswith("#"):
            raise InvalidArgument(
                f"{file}, line {number}: write NAME=value, or NAME:file=path for a value of"
                " several lines"
            )
    given = parse_raw(text, str(file), {})
    for name, value in given.items():
        if not name.endswith(_FROM_FILE) and _AMBIGUOUS.fullmatch(value):
            raise InvalidArgument(
                f"{file}: {name} has quotes or spaces around its value: remove them, or if they"
                f" belong to the secret, write {name}:file=path"
            )
    return given


def _read(file: Path) -> bytes:
    with file.open("rb") as opened:
        content = opened.read(_MAX_BYTES + 1)
    if len(content) > _MAX_BYTES:
        raise InvalidArgument(f"{file} has more than {_MAX_BYTES >> 20} MB")
    return content


def _write(file: Path, text: str) -> None:
    if file.exists() and not file.is_file():  # a pipe from a password manager
        return
    file.touch(mode=0o600)
    file.write_bytes(text.encode())
