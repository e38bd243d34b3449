"""Commands read which node a response lacks, from managers of every version."""

import pytest

from shoal.model.api.missing_answers import LINES, MissingAnswer, missing_answer


@pytest.mark.parametrize(
    ("released", "missing"),
    [
        ("Lines of w-1 are missing: it is down", MissingAnswer(LINES, "w-1", "it is down")),
        (
            "The volumes of w1 are missing: a of b are missing: c",
            MissingAnswer("The volumes", "w1", "a of b are missing: c"),
        ),
    ],
)
def test_notice_keeps_the_released_text(released, missing) -> None:
    assert (missing_answer(released), str(missing)) == (missing, released)


def test_other_notice_names_no_node() -> None:
    assert missing_answer("the cluster has lost its quorum") is None
