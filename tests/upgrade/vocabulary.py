"""Print a version's flags, keys, labels and messages as JSON; run with its Python.

They are read from the tables and parsers that the programs use, as `routes.py` does for the
API.
"""

import argparse
import contextlib
import importlib
import io
import json
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto

import proto
import shoal
from shoal.cli import __main__ as cli
from shoal.common.cluster import join_wire
from shoal.common.host import config
from shoal.model import run_options, shoal_labels

ROOT = Path(shoal.__file__).parents[1]
Words = dict[str, Any]
RESERVED = "reserved"


def commands() -> Iterator[argparse.ArgumentParser]:
    """Yield the parser of each `shoal VERB ...`."""
    for verb in cli.VERBS:
        parser = cli.Parser(prog=f"shoal {verb.name}")
        importlib.import_module(verb.module).add_arguments(parser)
        yield from _with_subcommands(parser)


def _with_subcommands(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for subparser in action.choices.values():
                yield from _with_subcommands(subparser)


def flags(parser: argparse.ArgumentParser) -> Words:
    """Map a command's flags and arguments to their choices."""
    found: Words = {}
    for action in parser._actions:
        if not isinstance(action, argparse._SubParsersAction):
            choices = dict.fromkeys(map(str, action.choices or ()))
            found |= dict.fromkeys(action.option_strings or [action.dest], choices)
    return found


def scripts() -> Words:
    """Map each script to its options, and `make` to its targets."""
    found: Words = {"make": dict.fromkeys(re.findall(r"(?m)^([\w-]+):", _text("Makefile")))}
    for script in sorted((ROOT / "scripts").iterdir()):
        if script.is_file():
            cases = re.findall(r"(?m)^\s*((?:-[\w-]+ \| )*--[\w-]+)\)", script.read_text())
            taken = re.findall(r"--[\w-]+", " ".join(cases))
            found[script.name] = dict.fromkeys(taken)
    return found | {"bench": dict.fromkeys(_measures())}


def _text(name: str) -> str:
    return (ROOT / name).read_text()


def _measures() -> list[str]:
    """Return the benchmarks that `scripts/bench --help` lists."""
    sys.path.insert(0, str(ROOT))
    sys.argv = ["bench", "--help"]
    with contextlib.redirect_stdout(io.StringIO()) as told, contextlib.suppress(SystemExit):
        importlib.import_module("scripts.benchmarks.command").main()
    if choices := re.search(r"{(.*?)}", told.getvalue()):  # the form of releases up to 0.7
        return re.findall(r"[\w-]+", choices[1])
    return re.findall(r"(?m)^    ([\w-]+)", told.getvalue())


def messages() -> Words:
    """Map protobuf messages to their fields by number, and services to their RPCs.

    A reserved number has the value `RESERVED`.
    """
    found: Words = {}
    for module in pkgutil.iter_modules(proto.__path__, "proto."):
        if not module.name.endswith("_pb2"):
            continue
        file = importlib.import_module(module.name).DESCRIPTOR
        for message in file.message_types_by_name.values():
            found |= _message(message)
        for service in file.services_by_name.values():
            found[service.full_name] = {
                call.name: [call.input_type.full_name, call.output_type.full_name]
                for call in service.methods
            }
    return found


def _message(message: Any) -> Words:
    described = DescriptorProto()
    message.CopyToProto(described)
    fields: Words = {str(field.number): _field(field) for field in message.fields}
    for numbers in described.reserved_range:
        fields |= dict.fromkeys(map(str, range(numbers.start, numbers.end)), RESERVED)
    found = {message.full_name: fields}
    for inner in message.nested_types:
        found |= _message(inner)
    return found


def _field(field: FieldDescriptor) -> list[Any]:
    kind = field.message_type.full_name if field.message_type else field.type
    return [field.name, kind, field.is_repeated, field.has_presence]


def joining() -> Words:
    """Map the messages of the join protocol to their fields."""
    kinds = (value for value in vars(join_wire).values() if isinstance(value, type))
    return {
        kind.__name__: dict.fromkeys(kind.__struct_fields__)
        for kind in kinds
        if issubclass(kind, msgspec.Struct) and kind is not msgspec.Struct
    }


def vocabulary() -> Iterator[tuple[str, Words]]:
    yield "shoal", {parser.prog: flags(parser) for parser in commands()}
    yield "host.toml", dict.fromkeys(config.HostConfig.__struct_fields__)
    yield "labels of services", dict.fromkeys(shoal_labels.OF_SERVICES)
    yield "labels of secrets and configs", dict.fromkeys(shoal_labels.OF_PAYLOADS)
    yield "labels shoal.run.", dict.fromkeys(run_options._FLAGS)
    yield "scripts", scripts()
    yield "messages", messages()
    yield "joining", joining()


if __name__ == "__main__":
    json.dump(dict(vocabulary()), sys.stdout)
