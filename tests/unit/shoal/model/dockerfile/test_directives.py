"""`# syntax=`, `# check=`, and the warnings of build checks."""

import pytest

from shoal.model.dockerfile.directives import parse_buildkit_dockerfile
from shoal.model.errors import ClusterError


def warnings(text: str, **build_args: str) -> list[str]:
    return list(map(str, parse_buildkit_dockerfile(text, "Dockerfile", build_args).warnings))


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ('FROM a AS one\nCMD ["a"]\nWORKDIR /a\nWORKDIR b\nFROM one', None),
        ("FROM a\nrun b\nRUN c", "ConsistentInstructionCasing: run should be written RUN"),
        ("from a as b\nrun c", None),
        ("FROM a\nRUN b\\\n\n", "Empty continuation line found"),
        ("FROM a AS One", "StageNameCasing"),
        ("FROM a as one", "FromAsCasing"),
        ("FROM a AS scratch", "ReservedStageName"),
        ("FROM a AS b\nFROM a AS b", "DuplicateStageName"),
        ("FROM a:$b", "UndefinedArgInFrom: b is not declared"),
        ("ARG b\nFROM --platform=$BUILDPLATFORM a:${b}", None),
        ("FROM --platform=$TARGETPLATFORM a", "RedundantTargetPlatform"),
        ("FROM --platform=linux/amd64 a", "FromPlatformFlagConstDisallowed"),
        ("FROM --platform=linux/amd64 a AS for-amd64", None),
        ('FROM a\nCMD ["a"]\nCMD ["b"]', "MultipleInstructionsDisallowed"),
        ("FROM a\nWORKDIR b", "WorkdirRelativePath"),
        ("FROM a\nCMD b", "JSONArgsRecommended"),
        ('FROM a\nSHELL ["b"]\nCMD c', None),
        ("FROM a\nENV b c", "LegacyKeyValueFormat: write ENV NAME=VALUE"),
        ("FROM a\nMAINTAINER b", "MaintainerDeprecated"),
        ("FROM a\nARG DB_PASSWORD", "SecretsUsedInArgOrEnv: DB_PASSWORD"),
        ("FROM a\nENV public_key=b monkey=c", None),
        ("FROM a\nEXPOSE 80/TCP", "ExposeProtoCasing"),
    ],
)
def test_each_build_check_warns_only_on_its_violation(text: str, rule: str | None) -> None:
    found = warnings(text)
    assert [warning.startswith(rule or "") for warning in found] == [True] * (rule is not None)


def test_check_directive_skips_checks_or_makes_them_errors() -> None:
    text = "FROM a AS One\nENV b c"
    assert warnings(f"# check=skip=StageNameCasing\n{text}") == [
        "LegacyKeyValueFormat: write ENV NAME=VALUE instead of ENV NAME VALUE (line 3)"
    ]
    assert warnings(f"# check=skip=all;error=true\n{text}") == []
    assert warnings(text, BUILDKIT_DOCKERFILE_CHECK="skip=all") == []
    with pytest.raises(
        ClusterError, match=r"fails its checks: StageNameCasing: .*line 2.*; Leg"
    ):
        warnings(f"# check=error=true\n{text}")


@pytest.mark.parametrize(
    "name",
    ["docker/dockerfile", "docker.io/docker/dockerfile:1", "docker/dockerfile:1.7.0-labs"],
)
def test_docker_dockerfile_syntax_is_accepted(name: str) -> None:
    assert warnings(f"#syntax = {name}\n\nFROM a") == []


def test_warnings_are_limited_to_100() -> None:
    assert len(warnings("FROM a\n" + "ENV b c\n" * 1000)) == 100


def test_unsupported_syntax_or_check_directive_is_rejected() -> None:
    for text, reason in (
        ("# syntax=docker/dockerfile:2\n{}", "syntax docker/dockerfile:2 is not supported"),
        ("# escape=`\n# syntax=x/y\n{}", "syntax x/y is not supported"),
        ("# check=experimental=all\nFROM a", "'experimental=all' is not supported"),
        ("# check=error=maybe\nFROM a", "must be true or false"),
    ):
        with pytest.raises(ClusterError, match=reason):
            warnings(text)
    with pytest.raises(ClusterError, match="syntax x/y is not supported"):
        warnings("FROM a", BUILDKIT_SYNTAX="x/y")
    assert warnings("# syntax=x/y\nFROM a", BUILDKIT_SYNTAX="dockerfile.v0") == []
