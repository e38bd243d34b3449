"""Shoal's own labels: typos are rejected with a hint."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from shoal.model.errors import InvalidArgument
from shoal.model.shoal_labels import (
    JOB_SCHEDULE,
    LOCAL_ONLY,
    REBALANCE,
    UPDATE_DEADLINE,
    is_on,
    update_deadline,
)
from shoal.model.spec.service import Global, ServiceMode
from shoal.model.validate.service import check_service
from tests.builders import make_spec


def test_duration_and_boolean_labels_are_parsed() -> None:
    assert update_deadline({UPDATE_DEADLINE: " 1h30m "}) == timedelta(minutes=90)
    # earlier versions accepted it
    assert update_deadline({UPDATE_DEADLINE: "999999999h"}) is None
    assert update_deadline({}) is None
    assert is_on({REBALANCE: "True"}, REBALANCE)
    assert not is_on({REBALANCE: "yes"}, REBALANCE)


@pytest.mark.parametrize(
    ("name", "value", "sentence"),
    [
        (UPDATE_DEADLINE, "soon", "such as 90s or 10m"),
        (UPDATE_DEADLINE, "0s", "such as 90s or 10m"),
        (UPDATE_DEADLINE, "999999999h", "at most 292 years"),
        (LOCAL_ONLY, "yes", "expected true or false"),
        (REBALANCE, "", "expected true or false"),
        (JOB_SCHEDULE, " ", "expected a schedule"),
        ("shoal.run.device", "dri", "give /dev/x"),
        ("shoal.rebalanced", "true", "unknown label: .*shoal.rebalance"),
    ],
)
def test_invalid_label_is_rejected_with_a_hint(name: str, value: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence) as refused:
        check_service(replace(make_spec(), labels={name: value}))
    assert refused.value.field == f"Labels.{name}"


def test_only_replicated_services_can_rebalance() -> None:
    check_service(make_spec(labels={REBALANCE: "true", "other.shoal": "x"}))
    everywhere = make_spec(mode=ServiceMode(global_=Global()), labels={REBALANCE: "true"})
    with pytest.raises(InvalidArgument, match="only replicated services"):
        check_service(everywhere)
