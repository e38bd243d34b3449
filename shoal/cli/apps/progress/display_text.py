"""The text of progress lines and notices, safe for a terminal."""

lazy from rich.text import Text

from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Progress


def plain_text(line: str) -> str:
    """Return a line without colors, tabs and control characters."""
    text = line.rstrip()
    if not text.isprintable():
        # rich would drop all text before a carriage return, also the prefix of a quoted line.
        text = Text.from_ansi(text.replace("\r", "\\r")).plain.expandtabs()
    return " " * (len(text) - len(text.lstrip())) + printable(text)


def subject(progress: Progress) -> str:
    return printable(f"{progress.kind.capitalize()} {progress.name}")
