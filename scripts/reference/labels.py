"""The labels: every constant with a `shoal.` or `io.shoal.` name, described in its docstring.

The docstring begins with the label's object and an example value: "Service label (`10m`): ...",
or "Service label that Shoal sets (`true`): ...". Only its first paragraph is on the page.
"""

import importlib
import re
from collections.abc import Iterator
from typing import NamedTuple

from scripts.reference.docstrings import Undescribed, assignments
from scripts.reference.markdown import REFERENCE, ROOT, code_list, filled, table
from shoal.model import run_options, shoal_labels
from shoal.model.services import endpoint_options

PAGE = REFERENCE / "labels.md"
_DECLARATION = re.compile(r'^\w+(: .*)? = "(io\.)?shoal\.', re.MULTILINE)
_NAME = re.compile(r"(io\.)?shoal\.[\w.-]*\w")
_DOCSTRING = re.compile(r"(.+?) label( that Shoal sets)? \(`(.+?)`\): (.+)")
_UNLISTED = {
    # Bookkeeping that users neither set nor need to understand
    *("io.shoal.built-by", "io.shoal.dockerenv-users", "io.shoal.cluster.name"),
    *("shoal.ingress.traefik", "shoal.ingress.capable"),
    *("io.shoal.floating-ip", "io.shoal.floating-ip.lan"),
    *("io.shoal.bind.edits", "io.shoal.bind.tracked", "io.shoal.bind.untracked"),
    *("io.shoal.bind.replaces", "io.shoal.file-modes", "io.shoal.options-changed"),
    *("io.shoal.programs", "io.shoal.bind.follows"),
    *("shoal.api-socket", "shoal.backup.loading"),
    # Not labels
    *("shoal.service", "shoal.change-id", "shoal.build-group"),
    *("shoal.shared", "shoal.revision", "shoal.copied", "shoal.problem"),
    *endpoint_options.OPTIONS,
    endpoint_options.DEFAULT_ROUTE,
}


class _Label(NamedTuple):
    name: str
    objects: str
    is_set_by_shoal: bool
    example: str
    description: str


def page_text() -> str:
    labels = sorted(_labels(), key=lambda label: label.name.removeprefix("io."))
    validated = {*shoal_labels.OF_SERVICES, *shoal_labels.OF_PAYLOADS} - {run_options.PREFIX}
    if missing := sorted(validated - {label.name for label in labels}):
        raise Undescribed(f"the labels {missing} have no constant with a docstring: add one")
    of_users = [label for label in labels if not label.is_set_by_shoal]
    parts = {
        "services": _table([label for label in of_users if label.objects == "Service"]),
        "run-flags": f"The flags are {code_list(sorted(run_options._FLAGS))}.",
        "other-objects": _table([label for label in of_users if label.objects != "Service"]),
        "set-by-shoal": _table([label for label in labels if label.is_set_by_shoal]),
        "driver-options": f"The options are {code_list(endpoint_options.OPTIONS)}.",
    }
    return filled(PAGE, parts)


def _table(labels: list[_Label]) -> str:
    rows = [(f"`{it.name}={it.example}`", it.objects, it.description) for it in labels]
    if len({label.objects for label in labels}) > 1:
        return table(("Label", "Object", "Description"), rows)
    return table(("Label", "Description"), (row[::2] for row in rows))


def _labels() -> Iterator[_Label]:
    for package in ("agent", "manager", "shoal"):
        for path in (ROOT / package).rglob("*.py"):
            if _DECLARATION.search(source := path.read_text()):
                module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
                yield from _labels_of(module, source)


def _labels_of(module: str, source: str) -> Iterator[_Label]:
    values = vars(importlib.import_module(module))
    for constant in assignments(source):
        name = values[constant.name]
        if not isinstance(name, str) or not _NAME.fullmatch(name) or name in _UNLISTED:
            continue
        if not (match := _DOCSTRING.fullmatch(constant.summary)):
            raise Undescribed(
                f"the label {name} has no description: give {module}.{constant.name} a"
                ' docstring such as "Service label (`10m`): How long a task may take."'
            )
        yield _Label(name, match[1], bool(match[2]), match[3], match[4])
