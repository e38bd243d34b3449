"""Variable expansion limits that apply to a whole Dockerfile."""

import pytest

from shoal.model.container import ContainerConfig
from shoal.model.dockerfile.build_args import BuildArgs
from shoal.model.dockerfile.changes import apply_changes
from shoal.model.dockerfile.stages import parse_dockerfile
from shoal.model.errors import InvalidArgument

LARGE = {"A": "x" * 500_000}


@pytest.mark.parametrize("automatic", [None, {}])
@pytest.mark.parametrize(
    "steps",
    [
        "FROM a\nARG B=x$A\n" * 20,
        "FROM a\nENV " + "B=x$A " * 20,
        "FROM a\nCOPY " + "$A " * 20,
        "FROM a\nCOPY <<END /\n$A\nEND\n" * 20,
    ],
    ids=["stages", "pairs", "words", "here-documents"],
)
def test_variable_expansion_is_limited_across_whole_build(
    steps: str, automatic: dict[str, str] | None
) -> None:
    arguments = BuildArgs({}, automatic)
    instructions = [
        (arguments.for_next_stage(), step)
        for stage in parse_dockerfile(steps, is_buildkit=True).stages
        for step in stage.steps
    ]
    with pytest.raises(InvalidArgument, match="variables expand to more than 8 MiB"):
        _ = [stage.expand(step, LARGE, "\\") for stage, step in instructions]


def test_variable_expansion_is_limited_in_commit_changes() -> None:
    config = ContainerConfig(env=(f"A={LARGE['A']}",))
    with pytest.raises(InvalidArgument, match="variables expand to more than 8 MiB"):
        apply_changes(config, [f"ENV B{number}=$A" for number in range(20)])
