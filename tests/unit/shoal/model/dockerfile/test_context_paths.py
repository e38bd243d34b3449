"""Which paths of the build context have to be transferred."""

import pytest

from shoal.model.dockerfile.context_paths import context_paths
from shoal.model.dockerfile.stages import parse_dockerfile


@pytest.mark.parametrize(
    ("text", "paths"),
    [
        ("FROM a\nRUN b", set()),
        ("FROM a\nCOPY b ./c/*.d /\nADD http://e/f g/ /", {"/b", "/c/*.d", "/g"}),
        ("FROM a\nCOPY . /", None),
        ("FROM a\nCOPY / /", None),
        ("FROM a\nCOPY //b/../c /d/ /", {"/c", "/d"}),
        ("FROM a\nCOPY $b /", None),
        ("FROM a\nCOPY b\\* /", None),
        ("FROM a\nCOPY --parents b/./c/d*/e /\nADD git@f:g /", {"/b/c"}),
        ("FROM a\nCOPY --parents b/c* d/e /", {"/b", "/d/e"}),
        ("FROM a\nCOPY --parents **/b /", None),
        ("FROM a\nCOPY <<b /\nb", set()),
        ("FROM a AS one\nCOPY b /\nFROM a\nCOPY c /", {"/c"}),
        ("FROM a AS one\nCOPY b /\nFROM one\nCOPY c /", {"/b", "/c"}),
        ("ARG x\nFROM a AS one\nCOPY b /\nFROM $x\nCOPY c /", {"/b", "/c"}),
        ("FROM a AS one\nCOPY b /\nFROM a\nCOPY --from=one c /", {"/b"}),
        ("FROM a\nCOPY --from=1 c /\nFROM a\nCOPY b /\nFROM 0", set()),
        ("FROM a\nRUN --mount=type=cache,target=/c b", set()),
        ("FROM a\nRUN --mount=target=/c b", None),
        ("FROM a\nRUN --mount=target=/c,source= b", None),
        ("FROM a\nRUN --mount=target=/c,src=d/e --mount=type=ssh b", {"/d/e"}),
        ("FROM a\nRUN --mount=target=/c,src=d[1] b", None),
        ("FROM a AS one\nCOPY b /\nFROM a\nRUN --mount=from=one,target=/c b", {"/b"}),
    ],
)
def test_only_referenced_context_paths_are_needed(text: str, paths: set[str] | None) -> None:
    stages = parse_dockerfile(text, is_buildkit=True).stages
    assert context_paths(stages, len(stages) - 1) == paths


@pytest.mark.timeout(60)
def test_context_paths_scale_to_many_stages() -> None:
    """The time is linear in their number, not quadratic."""
    chain = "".join(f"FROM s{i} AS s{i + 1}\n" for i in range(20_000))
    stages = parse_dockerfile(
        f"FROM a AS s0\nCOPY b /\n{chain}FROM $x", is_buildkit=True
    ).stages
    assert list(context_paths(stages, len(stages) - 1) or ()) == ["/b"]
