"""Build checks: warnings about likely mistakes in valid Dockerfiles. Pure.

The rules use Docker's documented names, so that `# check=skip=...` works unchanged. Not
implemented: CopyIgnoredFile, InvalidBaseImagePlatform, InvalidDefaultArgInFrom,
InvalidDefinitionDescription and UndefinedVar.
"""

import re
from collections.abc import Callable, Iterator, Sequence

from shoal.model.dockerfile.instructions import Instruction
from shoal.model.dockerfile.lines import Finding
from shoal.model.dockerfile.stages import Dockerfile, Stage

_RESERVED_NAMES = ("context", "scratch")
_VARIABLE = re.compile(r"\$\{?(\w+)")
_ONCE = ("CMD", "ENTRYPOINT", "HEALTHCHECK")
_SECRET = re.compile(
    r"(?:_|^)(?:apikey|auth|credentials?|key|password|pword|passwd|secret|token)(?:_|$)",
    re.IGNORECASE,
)
_NO_SECRET = re.compile(r"(?:_|^)public(?:_|$)", re.IGNORECASE)
_AUTOMATIC = re.compile(r"(?:BUILD|TARGET)(?:PLATFORM|OS|OSVERSION|ARCH|VARIANT)|TARGETSTAGE")


def find(dockerfile: Dockerfile) -> list[Finding]:
    """Run all checks and return the findings in line order."""
    found = [*_keyword_case(dockerfile), *_stage_names(dockerfile.stages)]
    declared = {
        pair.name for instruction in dockerfile.global_args for pair in instruction.pairs
    }
    for instruction in dockerfile.global_args:
        found += _secrets(instruction)
    for stage in dockerfile.stages:
        found += _from(stage, declared)
        found += [finding for rule in _STAGE_RULES for finding in rule(stage.steps)]
        found += [
            finding for step in stage.steps for rule in _STEP_RULES for finding in rule(step)
        ]
    return sorted(found, key=lambda each: each.line)


def _keyword_case(dockerfile: Dockerfile) -> Iterator[Finding]:
    steps = [
        step for stage in dockerfile.stages for step in (stage.from_instruction, *stage.steps)
    ]
    keywords = [(step.text.split()[0], step.number) for step in steps if step.number]
    lower = sum(word.islower() for word, _ in keywords)
    upper = sum(word.isupper() for word, _ in keywords)
    for word, number in keywords:
        expected = word.lower() if lower > upper else word.upper()
        if word != expected:
            text = f"{word} should be written {expected}, like most instructions here"
            yield Finding("ConsistentInstructionCasing", number, text)


def _stage_names(stages: Sequence[Stage]) -> Iterator[Finding]:
    seen: set[str] = set()
    for stage in stages:
        number = stage.from_instruction.number
        if not stage.name:
            continue
        written = stage.from_instruction.text.split()
        if written[-1] != written[-1].lower():
            yield Finding("StageNameCasing", number, f"stage {written[-1]} should be lowercase")
        if written[0].isupper() != written[-2].isupper():
            text = f"{written[0]} and {written[-2]} should have the same case"
            yield Finding("FromAsCasing", number, text)
        if stage.name in _RESERVED_NAMES:
            yield Finding("ReservedStageName", number, f"{stage.name} is a reserved name")
        if stage.name in seen:
            text = (
                f"there is another stage {stage.name}; a reference uses the last one before it"
            )
            yield Finding("DuplicateStageName", number, text)
        seen.add(stage.name)


def _from(stage: Stage, declared: set[str]) -> Iterator[Finding]:
    number = stage.from_instruction.number
    platform = stage.from_instruction.flags.get("platform", "")
    for name in _VARIABLE.findall(f"{stage.image} {platform}"):
        if name not in declared and not _AUTOMATIC.fullmatch(name):
            text = f"{name} is not declared before the first FROM"
            yield Finding("UndefinedArgInFrom", number, text)
    if platform in {"$TARGETPLATFORM", "${TARGETPLATFORM}"}:
        text = f"--platform={platform} is already the default for FROM"
        yield Finding("RedundantTargetPlatform", number, text)
    if (
        platform
        and "$" not in platform
        and not any(part in stage.name for part in platform.split("/")[:2])
    ):
        text = f"--platform={platform} allows this platform only: use a variable"
        yield Finding("FromPlatformFlagConstDisallowed", number, text)


def _replaced(steps: Sequence[Instruction]) -> Iterator[Finding]:
    last: dict[str, int] = {}
    for step in steps:
        if step.name in _ONCE and step.name in last:
            text = f"a later {step.name} in the same stage replaces this one"
            yield Finding("MultipleInstructionsDisallowed", last[step.name], text)
        last[step.name] = step.number


def _relative_directory(steps: Sequence[Instruction]) -> Iterator[Finding]:
    for step in steps:
        if step.name == "WORKDIR":
            if not step.words[0].startswith(("/", "$")):
                text = f"the relative path {step.words[0]} depends on the base image"
                yield Finding("WorkdirRelativePath", step.number, text)
            return


def _shell_form(steps: Sequence[Instruction]) -> Iterator[Finding]:
    for step in steps:
        if step.name == "SHELL":
            return
        if step.name in {"CMD", "ENTRYPOINT"} and step.words and not step.is_list:
            text = (
                f"the shell that runs this {step.name} does not forward signals: use a JSON"
                " array"
            )
            yield Finding("JSONArgsRecommended", step.number, text)


def _old_pairs(step: Instruction) -> Iterator[Finding]:
    if step.name in {"ENV", "LABEL"} and step.number and "=" not in step.text.split()[1]:
        text = f"write {step.name} NAME=VALUE instead of {step.name} NAME VALUE"
        yield Finding("LegacyKeyValueFormat", step.number, text)


def _maintainer(step: Instruction) -> Iterator[Finding]:
    if step.name == "MAINTAINER":
        text = "use LABEL org.opencontainers.image.authors=NAME"
        yield Finding("MaintainerDeprecated", step.number, text)


def _secrets(step: Instruction) -> Iterator[Finding]:
    for pair in step.pairs if step.name in {"ARG", "ENV"} else ():
        if _SECRET.search(pair.name) and not _NO_SECRET.search(pair.name):
            text = f"{pair.name} stays in the image: use RUN --mount=type=secret"
            yield Finding("SecretsUsedInArgOrEnv", step.number, text)


def _protocol_case(step: Instruction) -> Iterator[Finding]:
    for port in step.words if step.name == "EXPOSE" else ():
        if "$" not in port and port != port.lower():
            text = f"the protocol of {port} should be lowercase"
            yield Finding("ExposeProtoCasing", step.number, text)


_STAGE_RULES: tuple[Callable[[Sequence[Instruction]], Iterator[Finding]], ...] = (
    _replaced,
    _relative_directory,
    _shell_form,
)
_STEP_RULES: tuple[Callable[[Instruction], Iterator[Finding]], ...] = (
    _old_pairs,
    _maintainer,
    _secrets,
    _protocol_case,
)
