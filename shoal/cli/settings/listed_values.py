"""Reads variables back from the output of `shoal env ls --reveal`. Errors quote no value."""

import re
from collections.abc import Iterator

import msgspec

from shoal.model.api.apps.settings import Setting
from shoal.model.errors import InvalidArgument

HEADINGS = ("NAME", "VALUE", "SERVICES", "UPDATED")
HIDDEN = "********"
_ALTERED = re.compile(r"\\([nrt]|x[0-9a-f]{2}|u[0-9a-f]{4})| \[\.\.\.\] ")
"""What `printable` puts into a cell for a control character, or for a long middle part."""
_USE_JSON = "import the output of `shoal env ls --reveal --json` instead"


def listed_values(text: str, file: str) -> dict[str, str] | None:
    """Return the values of the table or of its JSON; None for another text."""
    lines = [line for line in re.split(r"\r\n?|\n", text) if line.strip()]
    values: dict[str, str | None]
    if lines and tuple(lines[0].split()) == HEADINGS:
        values = dict(_rows(lines, file))
    elif re.match(r"\s*\[\s*[{\]]", text):
        try:
            values = {s.name: s.value for s in msgspec.json.decode(text, type=list[Setting])}
        except (msgspec.MsgspecError, RecursionError) as error:
            raise InvalidArgument(f"{file} is not a list of variables: {_USE_JSON}") from error
    else:
        return None
    if not values:
        raise InvalidArgument(f"{file} lists no variables")
    if None in values.values():
        raise InvalidArgument(f"{file} has no values: list them with `shoal env ls --reveal`")
    return {name: value for name, value in values.items() if value is not None}


def _rows(lines: list[str], file: str) -> Iterator[tuple[str, str | None]]:
    """Cut the rows at the columns of the headings, since a value may have spaces."""
    start, end = lines[0].index(HEADINGS[1]), lines[0].index(HEADINGS[2])
    for number, line in enumerate(lines[1:], 1):
        name, value = line[:start].strip(), line[start:end].rstrip()
        gaps = line[start - 2 : start] + line[end - 2 : end]
        if gaps != " " * 4 or not line[end : end + 1].strip() or len(name.split()) != 1:
            raise InvalidArgument(f"{file}: row {number} is not aligned: {_USE_JSON}")
        if _ALTERED.search(value):
            raise InvalidArgument(
                f"{file}: the table may not show the exact value of {name}: {_USE_JSON}"
            )
        yield name, None if value == HIDDEN else value
