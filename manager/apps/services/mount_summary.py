"""Merges what a plan says about the mounts of services into one line for each path. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from shoal.model.formats.wording import first_names

_NAMED = 3


class Subject(NamedTuple):
    """How a line speaks of the one or several services that it is about."""

    name: str
    is_plural: bool

    def does(self, singular: str, plural: str) -> str:
        return f"{self.name} {plural if self.is_plural else singular}"


SUBJECTS = Subject("the service", is_plural=False), Subject("the services", is_plural=True)


class PathLine(NamedTuple):
    """What becomes of a path for one service.

    Attributes:
        text, plural: a sentence that begins with the path, for each of `SUBJECTS`.
        is_new: the deploy adds or changes it.
    """

    service: str
    path: str
    text: str
    plural: str
    is_new: bool


def merged_lines(lines: Iterable[PathLine]) -> tuple[list[str], list[str]]:
    """Return the lines of the paths that the deploy changes, and those of the others."""
    users = defaultdict[str, dict[tuple[str, str], set[str]]](lambda: defaultdict(set))
    changed = set()
    for line in sorted(lines, key=lambda line: (line.path.split("/"), line.service)):
        users[line.path][line.text, line.plural].add(line.service)
        if line.is_new:
            changed.add(line.path)
    merged = {
        path: ". For ".join(_sentence(sorted(names), *text) for text, names in texts.items())
        for path, texts in users.items()
    }
    return (
        [text for path, text in merged.items() if path in changed],
        [text for path, text in merged.items() if path not in changed],
    )


def _sentence(services: Sequence[str], text: str, plural: str) -> str:
    if len(services) == 1:
        return f"service {services[0]}: {text}"
    names = first_names(services, _NAMED if len(services) <= _NAMED else 1)
    return f"services {names}: {plural}"
