"""Prints JSON, or tables like the docker CLI: one line per row, suitable for `awk`."""

import argparse
from collections.abc import Iterable, Sequence
from datetime import datetime

import msgspec

from shoal.common.error_text import printable


def add_json_argument(
    parser: argparse.ArgumentParser, text: str = "print JSON", *, group_has_it: bool = False
) -> None:
    """Add `--json`. With `group_has_it`, one before the subcommand's name counts too."""
    default = argparse.SUPPRESS if group_has_it else False
    parser.add_argument("--json", action="store_true", default=default, help=text)


def print_json(value: object) -> None:
    print(msgspec.json.encode(value).decode(), flush=True)


def local_time(time: datetime) -> str:
    return f"{time.astimezone():%Y-%m-%dT%H:%M:%S}"


def print_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    lines = [header, *([printable(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print("  ".join(map(str.ljust, line, widths, strict=False)).rstrip())
