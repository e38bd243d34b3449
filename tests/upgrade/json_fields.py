"""Print the JSON objects of the model as JSON; run with a version's Python.

Each class name maps to a list, with the keys of each class that has this name.
"""

import importlib
import json
import pkgutil
import sys
from collections.abc import Iterator

import msgspec

from shoal import model


def structs() -> Iterator[type[msgspec.Struct]]:
    for module in pkgutil.walk_packages(model.__path__, f"{model.__name__}."):
        for member in vars(importlib.import_module(module.name)).values():
            is_struct = isinstance(member, type) and issubclass(member, msgspec.Struct)
            if is_struct and member.__module__ == module.name:
                yield member


def keys(struct: type[msgspec.Struct]) -> dict[str, list[str]]:
    fields = msgspec.structs.fields(struct)
    omits = struct.__struct_config__.omit_defaults
    return {
        "required": [field.encode_name for field in fields if field.required],
        "always sent": [field.encode_name for field in fields if field.required or not omits],
    }


if __name__ == "__main__":
    found: dict[str, list[dict[str, list[str]]]] = {}
    for struct in structs():
        found.setdefault(struct.__name__, []).append(keys(struct))
    json.dump(found, sys.stdout)
