"""Which stages an instruction or a FROM refers to. Pure."""

from collections.abc import Iterator, Sequence

from shoal.model.dockerfile.instructions import Instruction
from shoal.model.dockerfile.run_options import mount_fields
from shoal.model.dockerfile.stages import Stage
from shoal.model.formats.numbers import parse_integer

_CHANGES_FILES = frozenset({"RUN", "COPY", "ADD", "WORKDIR"})


def references(instruction: Instruction) -> Iterator[str]:
    """Yield the names that an instruction takes files from: of stages, images or contexts."""
    if instruction.name == "RUN":
        yield from (fields["from"] for fields in mount_fields(instruction) if "from" in fields)
    elif "from" in instruction.flags:
        yield instruction.flags["from"]


def find_stage(stages: Sequence[Stage], name: str) -> int | None:
    """Return the number of the last stage with a name, or None.

    A name that is a number counts the stages from 0, whether there are so many or not.
    """
    for number in reversed(range(len(stages))):
        if stages[number].name and stages[number].name == name.lower():
            return number
    return parse_integer(name)


def changes_files(instruction: Instruction) -> bool:
    """Whether it is one of the steps that BuildKit shows and counts."""
    return instruction.name in _CHANGES_FILES
