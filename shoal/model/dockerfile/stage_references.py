"""Finds the stages that an instruction or a FROM refers to. Pure."""

from collections.abc import Iterator, Sequence

from shoal.model.dockerfile.instructions import Instruction
from shoal.model.dockerfile.run_options import mount_fields
from shoal.model.dockerfile.stages import Stage
from shoal.model.formats.numbers import parse_integer

_CHANGES_FILES = frozenset({"RUN", "COPY", "ADD", "WORKDIR"})


def references(instruction: Instruction) -> Iterator[str]:
    """Yield the stages, images or contexts that an instruction takes files from."""
    if instruction.name == "RUN":
        yield from (fields["from"] for fields in mount_fields(instruction) if "from" in fields)
    elif "from" in instruction.flags:
        yield instruction.flags["from"]


def find_stage(stages: Sequence[Stage], name: str) -> int | None:
    """Return the number of the last stage with a name, or None.

    A numeric name is a zero-based stage index, and is not range-checked.
    """
    for number in reversed(range(len(stages))):
        if stages[number].name and stages[number].name == name.lower():
            return number
    return parse_integer(name)


def changes_files(instruction: Instruction) -> bool:
    """Whether BuildKit shows and counts this instruction as a step."""
    return instruction.name in _CHANGES_FILES
