"""The API's routes, grouped by the comments that head their declarations.

A heading is a comment after a blank line, up to its first semicolon. The groups `Internal` and
`Not implemented` are left out. Each of Shoal's own routes needs a docstring; in
`docker_routes`, a docstring marks a route that Docker lacks, and only those are listed.
"""

import inspect
from collections.abc import Iterator
from types import ModuleType
from typing import NamedTuple

from scripts.reference.docstrings import assignments, described
from scripts.reference.markdown import REFERENCE, filled
from shoal.model.api.routes import docker_routes
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.table import ROUTE_MODULES

PAGE = REFERENCE / "api.md"
_UNLISTED_GROUPS = ("Internal", "Not implemented")
_ADDITIONS = "Additions to Docker's routes"


class _Declared(NamedTuple):
    route: Route
    name: str
    summary: str


def page_text() -> str:
    own: dict[str, list[_Declared]] = {}
    additions = []
    for module in ROUTE_MODULES:
        for heading, declared in _declarations(module):
            if module is not docker_routes:
                own.setdefault(heading, []).append(declared)
            elif declared.summary:
                additions.append(declared)
    sections = (
        f"### {heading}\n\n" + "\n".join(map(_item, routes))
        for heading, routes in {**own, _ADDITIONS: additions}.items()
    )
    return filled(PAGE, {"shoal": "\n\n".join(sections)})


def _declarations(module: ModuleType) -> Iterator[tuple[str, _Declared]]:
    source = inspect.getsource(module)
    lines = source.splitlines()
    headings = [
        (number, line.removeprefix("# ").partition(";")[0])
        for number, line in enumerate(lines)
        if line.startswith("# ") and not lines[number - 1]
    ]
    for name, line, summary in assignments(source):
        if isinstance(route := getattr(module, name), Route):
            above = [text for number, text in headings if number < line]
            fix = "put a comment with the subject above it"
            heading = described("".join(above[-1:]), f"the group of the route {name}", fix)
            if heading not in _UNLISTED_GROUPS:
                yield heading, _Declared(route, name, summary)


def _item(declared: _Declared) -> str:
    fix = "add a docstring below it, or move it to an `# Internal` group"
    summary = described(declared.summary, f"the route {declared.name}", fix)
    return f"- `{declared.route}` ({declared.route.role}): {summary}"
