"""Only a problem about the damage itself excuses it."""

import pytest

from tests.faults.damage import Damage

PROBLEM = {
    "ID": "x",
    "Kind": "unhealthy",
    "Title": "",
    "Reason": "",
    "Services": [],
    "Hosts": ["w1"],
}


@pytest.mark.parametrize(
    ("fields", "is_named"),
    [
        ({"Services": ["steady"]}, True),
        ({"Kind": "host-lost"}, True),
        ({"Services": ["rolling"]}, False),
        ({"Services": ["steady"], "Hosts": ["w2"]}, False),
        ({"Services": ["steady"], "Kind": "crash-loop"}, False),
    ],
)
def test_problem_must_name_the_host_and_the_subject(fields, is_named):
    assert Damage("w1", ("steady",), "").is_named_by(PROBLEM | fields) == is_named
