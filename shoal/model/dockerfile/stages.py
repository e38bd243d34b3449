"""Parses a whole Dockerfile into its global build arguments and its stages. Pure."""

from collections.abc import Iterator, Mapping

import msgspec

from shoal.model.dockerfile import lines
from shoal.model.dockerfile.instructions import Instruction, label_instruction, parse
from shoal.model.dockerfile.lines import Finding, Line
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer

MAX_INSTRUCTIONS = 10_000
"""The maximum number of instructions in a Dockerfile that is built."""


class WrongInstruction(InvalidArgument):
    """A Dockerfile parse error. `lines` are the instruction's first and last line."""

    def __init__(self, sentence: str, instruction: Line | Instruction) -> None:
        super().__init__(sentence, field="dockerfile")
        self.lines = (instruction.number, instruction.last_number)


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """A FROM and the instructions after it.

    Attributes:
        image: as written, with variables.
        name: in lower case; empty if the stage has none.
    """

    from_instruction: Instruction
    steps: tuple[Instruction, ...] = ()

    @property
    def image(self) -> str:
        return self.from_instruction.words[0]

    @property
    def name(self) -> str:
        return self.from_instruction.words[1]


class Dockerfile(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed Dockerfile.

    Attributes:
        global_args: the ARG instructions before the first FROM.
        escape: as in `lines.SplitDockerfile`.
    """

    global_args: tuple[Instruction, ...]
    stages: tuple[Stage, ...]
    escape: str = "\\"
    warnings: tuple[Finding, ...] = ()

    @property
    def step_count(self) -> int:
        """Return the number of steps, as the build output counts them."""
        return len(self.global_args) + sum(1 + len(stage.steps) for stage in self.stages)


def parse_dockerfile(
    text: str, name: str = "Dockerfile", *, is_buildkit: bool = False, limit: int | None = None
) -> Dockerfile:
    """Parse a Dockerfile; error messages call it `name`.

    `is_buildkit` allows syntax that Docker's classic builder lacks. `limit` is the maximum
    number of instructions.

    Raises:
        InvalidArgument: a line is invalid.
    """
    if not text:
        raise InvalidArgument(f"the Dockerfile ({name}) cannot be empty", field="dockerfile")
    try:
        source = lines.read_lines(text, has_heredocs=is_buildkit, limit=limit)
    except InvalidArgument as error:
        raise InvalidArgument(f"failed to parse {name}: {error}", field="dockerfile") from error
    global_args: list[Instruction] = []
    stages: list[tuple[Instruction, list[Instruction]]] = []
    for instruction in _instructions(source, is_buildkit=is_buildkit):
        if instruction.name == "FROM":
            stages.append((instruction, []))
        elif stages:
            stages[-1][1].append(instruction)
        elif instruction.name == "ARG":
            global_args.append(instruction)
        else:
            raise WrongInstruction(
                f"no build stage in current context: line {instruction.number} has"
                f" {instruction.name} before the first FROM",
                instruction,
            )
    return Dockerfile(
        global_args=tuple(global_args),
        stages=tuple(Stage(from_instruction=base, steps=tuple(s)) for base, s in stages),
        escape=source.escape,
        warnings=source.warnings,
    )


def _instructions(source: lines.SplitDockerfile, *, is_buildkit: bool) -> Iterator[Instruction]:
    for line in source.lines:
        try:
            yield parse(line, source.escape, is_buildkit=is_buildkit)
        except InvalidArgument as error:
            sentence = f"dockerfile parse error on line {line.number}: {error}"
            raise WrongInstruction(sentence, line) from error


def target_number(dockerfile: Dockerfile, target: str) -> int:
    """Return the index of the `target` stage, given by name or number; the last if empty."""
    names = [stage.name for stage in dockerfile.stages]
    if not target:
        return len(names) - 1
    index = parse_integer(target)
    if target.lower() in names:
        index = names.index(target.lower())
    if index is None or index >= len(names):
        raise InvalidArgument(f'target stage "{target}" could not be found', field="target")
    return index


def up_to(dockerfile: Dockerfile, number: int) -> Dockerfile:
    """Return the Dockerfile without the stages after stage `number`."""
    return msgspec.structs.replace(dockerfile, stages=dockerfile.stages[: number + 1])


def with_labels(dockerfile: Dockerfile, labels: Mapping[str, str], number: int) -> Dockerfile:
    """Return the Dockerfile with LABEL instructions added to stage `number`."""
    if not labels or not dockerfile.stages:
        return dockerfile
    changed = list(dockerfile.stages)
    added = tuple(label_instruction(name, labels[name]) for name in sorted(labels))
    steps = (*changed[number].steps, *added)
    changed[number] = msgspec.structs.replace(changed[number], steps=steps)
    return msgspec.structs.replace(dockerfile, stages=tuple(changed))
