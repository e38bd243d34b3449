"""Shortens lists of published ports for people. Pure."""

import re
from collections import defaultdict
from collections.abc import Iterable

_PORT = re.compile(r"(.*[: ])([0-9]{1,5})(/(?:tcp|udp|sctp)(?: .*)?)")


def consecutive(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Return the first and last number of each run.

    >>> consecutive([82, 443, 80, 81])
    [(80, 82), (443, 443)]
    """
    given = set(numbers)
    firsts = sorted(number for number in given if number - 1 not in given)
    lasts = sorted(number for number in given if number + 1 not in given)
    return list(zip(firsts, lasts, strict=True))


def range_text(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def with_ranges(ports: Iterable[str]) -> list[str]:
    """Merge texts such as `ADDRESS:PORT/PROTOCOL` that differ only in consecutive ports.

    A range takes the place of its lowest port.

    >>> with_ranges(["[::1]:81/udp on a", "[::1]:80/udp on a", "[::1]:81/tcp", "other"])
    ['[::1]:80-81/udp on a', '[::1]:81/tcp', 'other']
    """
    matches = {text: _PORT.fullmatch(text) for text in ports}
    numbers = defaultdict[tuple[str, str], list[int]](list)
    for found in filter(None, matches.values()):
        numbers[found[1], found[3]].append(int(found[2]))
    ranges = {
        f"{before}{first}{after}": f"{before}{range_text(first, last)}{after}"
        for (before, after), group in numbers.items()
        for first, last in consecutive(group)
    }
    return [ranges.get(text, text) for text in matches if text in ranges or not matches[text]]
