"""Every field of a request model is used or rejected; none is silently ignored."""

import ast
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from shoal.model import container
from shoal.model.spec import cluster, network, node, service, task

ROOT = Path(__file__).parents[2]
MODELS = (container, cluster, network, node, service, task)
WITHOUT_EFFECT = {
    "args_escaped": "of Windows",
    "ca_cert": "of an external CA, which is refused as a whole",
    "check_duplicate": "names are always checked",
    "consistency": "a hint to Docker Desktop; on Linux all of it is consistent",
    "container_id_file": "the client writes it",
}
"""Fields that have no effect on a server, with the reason."""


def asked() -> Iterator[str]:
    for module in MODELS:
        for model in vars(module).values():
            if isinstance(model, type) and issubclass(model, msgspec.Struct):
                yield from model.__struct_fields__


@pytest.fixture(scope="module")
def unread() -> set[str]:
    """The fields that the source never reads, as attributes or with `getattr`."""
    left = set(asked())
    models = {Path(str(module.__file__)) for module in MODELS}
    models.add(ROOT / "shoal/model/formats/json_names.py")  # only defines their JSON names
    for package in ("manager/apps/compose", "shoal/cli/compose"):  # these only set the fields
        models.update((ROOT / package).glob("*.py"))
    for package in ("agent", "manager", "shoal"):
        for file in (ROOT / package).rglob("*.py"):
            text = file.read_text()
            if file in models or not any(name in text for name in left):
                continue
            for part in ast.walk(ast.parse(text)):
                if isinstance(part, ast.Attribute):
                    left.discard(part.attr)
                elif isinstance(part, ast.Constant) and isinstance(part.value, str):
                    left.discard(part.value)
    return left


def test_each_request_field_is_read_or_listed_as_without_effect(unread: set[str]) -> None:
    assert unread == WITHOUT_EFFECT.keys()
