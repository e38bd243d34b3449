"""Handles the `# syntax=` and `# check=` directives for BuildKit clients. Pure.

BuildKit runs the frontend image named by `# syntax=`. This builder implements only the syntax
of `docker/dockerfile` 1.x, and runs no frontend images.
"""

import re
from collections.abc import Mapping

import msgspec

from shoal.model.dockerfile import checks, lines
from shoal.model.dockerfile.lines import Finding
from shoal.model.dockerfile.stages import MAX_INSTRUCTIONS, Dockerfile, parse_dockerfile
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.numbers import parse_bool

_SYNTAX_ARGUMENT = "BUILDKIT_SYNTAX"
_CHECK_ARGUMENT = "BUILDKIT_DOCKERFILE_CHECK"
_MAX_WARNINGS = 100
_BUILT_IN = re.compile(
    r"(?:docker\.io/)?docker/dockerfile"
    r"(?::(?:latest|labs|1(?:\.\d+){0,2}(?:-labs)?))?(?:@sha256:[0-9a-f]{64})?"
    r"|dockerfile\.v0",
    re.ASCII,
)


def parse_buildkit_dockerfile(
    text: str, name: str, build_args: Mapping[str, str | None]
) -> Dockerfile:
    """Parse and check a Dockerfile; BUILDKIT_* build args override its directives.

    Raises:
        Unimplemented: it needs another frontend.
        InvalidArgument: a line is invalid, or a check fails with `error=true`.
    """
    return _with_warnings(*_parse(text, name, build_args))


def check_dockerfile(
    text: str, name: str, build_args: Mapping[str, str | None]
) -> list[Finding]:
    """Return a Dockerfile's check findings. Raises like a build if it is invalid."""
    return _findings(*_parse(text, name, build_args))


def _parse(
    text: str, name: str, build_args: Mapping[str, str | None]
) -> tuple[Dockerfile, dict[str, str]]:
    """Return the Dockerfile and the options of its checks."""
    directives = lines.read_directives(text)
    syntax = (build_args.get(_SYNTAX_ARGUMENT) or directives.get("syntax", "")).partition(" ")[
        0
    ]
    if syntax and not _BUILT_IN.fullmatch(syntax):
        raise Unimplemented(
            f"the Dockerfile syntax {syntax} is not supported: use docker/dockerfile:1"
        )
    dockerfile = parse_dockerfile(text, name, is_buildkit=True, limit=MAX_INSTRUCTIONS)
    check = build_args.get(_CHECK_ARGUMENT) or directives.get("check", "")
    return dockerfile, _check_options(check)


def _check_options(text: str) -> dict[str, str]:
    """Return the options of `# check=skip=RULE,RULE;error=true`."""
    options = {}
    for part in filter(None, text.split(";")):
        name, _, value = part.partition("=")
        if name.strip() not in {"skip", "error"} or not value.strip():
            raise InvalidArgument(
                f"the check option {part!r} is not supported: use skip=RULE,RULE or error=true"
            )
        options[name.strip()] = value.strip()
    if parse_bool(options.setdefault("error", "false")) is None:
        raise InvalidArgument(
            f"the check option error={options['error']} must be true or false"
        )
    return options


def _findings(dockerfile: Dockerfile, options: Mapping[str, str]) -> list[Finding]:
    """Return the findings, except skipped rules."""
    skipped = {rule.strip() for rule in options.get("skip", "").split(",")}
    kept = [
        finding
        for finding in (*dockerfile.warnings, *checks.find(dockerfile))
        if not finding.rule or skipped.isdisjoint((finding.rule, "all"))
    ]
    return kept[:_MAX_WARNINGS]


def _with_warnings(dockerfile: Dockerfile, options: Mapping[str, str]) -> Dockerfile:
    """Return the Dockerfile with the check findings as warnings."""
    found = _findings(dockerfile, options)
    broken = [str(finding) for finding in found if finding.rule]
    if broken and parse_bool(options["error"]):
        raise InvalidArgument(f"the Dockerfile fails its checks: {'; '.join(broken)}")
    return msgspec.structs.replace(dockerfile, warnings=tuple(found))
