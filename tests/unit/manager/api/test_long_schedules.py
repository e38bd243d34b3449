"""New schedules have five fields and a limited length. Stored ones still work."""

import time

import pytest
from msgspec.structs import replace

from manager.backup.settings.schedule import set_schedule
from manager.cluster_objects.services import ServiceUpdate, changed_service
from manager.orchestration.services.cron_jobs import check_new_schedules, why_no_schedule
from manager.orchestration.services.refresh_schedules import why_no_refresh
from manager.orchestration.tasks.cron_schedules import next_run
from manager.store.encryption import Sealer
from shoal.model.errors import InvalidArgument
from shoal.model.shoal_labels import JOB_SCHEDULE, UPDATE_SCHEDULE
from tests.builders import START, make_cluster, make_service, make_spec, tables
from tests.unit.manager.backup.test_schedule_of_backups import request

LONG = f"0 {'0-23,' * 50_000}1 * * *"
SIX_FIELDS = "0 3 * * * *"


def listed(first: int, last: int) -> str:
    return ",".join(f"{number:02}" for number in range(first, last + 1))


@pytest.mark.parametrize("why_not", [why_no_schedule, why_no_refresh])
@pytest.mark.parametrize(
    ("schedule", "reason"),
    [
        (LONG, "at most 4096 characters"),
        (f"CRON_TZ={'a/' * 20_000}a @daily", "at most 4096 characters"),
        (f"CRON_TZ={'a/' * 2000}a @daily", "no time zone"),
        ("CRON_TZ=__init__/a @daily", "no time zone"),
        (f"*/{'9' * 5000} * * * *", "at most 4096 characters"),
    ],
    ids=["fields", "zone", "zone within the limit", "module as zone", "number"],
)
def test_refusal_is_short(why_not, schedule: str, reason: str) -> None:
    assert reason in why_not(schedule, START)[:300]


def test_schedule_that_lists_every_value_is_accepted() -> None:
    weekdays = ",".join(f"{day}#{n}" for day in ("MON", "TUE", "FRI") for n in range(1, 6))
    days = f"{listed(0, 23)} {listed(1, 31)} {listed(1, 12)} {weekdays}"
    zone = "CRON_TZ=America/Argentina/ComodRivadavia"
    assert not why_no_schedule(f"{zone} {listed(0, 59)} {days}", START)
    assert not why_no_refresh(f"{zone} 0 {days}", START)


def test_stored_long_schedule_is_due_as_before_and_costs_little() -> None:
    expected, began = next_run("@hourly", START), time.process_time()
    assert next_run(LONG, START) == expected
    assert time.process_time() - began < 0.05


@pytest.mark.parametrize("schedule", [LONG, SIX_FIELDS], ids=["long", "six fields"])
def test_service_with_stored_schedule_can_be_updated(schedule: str) -> None:
    labels = {"com.docker.stack.namespace": "shop", UPDATE_SCHEDULE: schedule}
    service = make_service(spec=replace(make_spec(), labels=labels))
    view = tables(make_cluster(), service)

    request = ServiceUpdate(spec=replace(service.spec, labels=labels | {"a": "b"}), version=1)
    changed = changed_service(view, service, request, START)
    assert changed.spec.labels[UPDATE_SCHEDULE] == schedule


def test_backups_with_stored_long_schedule_can_get_other_settings() -> None:
    view, sealer = tables(make_cluster()), Sealer(bytes(32))
    with pytest.raises(InvalidArgument, match="at most 4096"):
        set_schedule(view, request(cron=LONG), sealer, START)
    stored = set_schedule(view, request(), sealer, START).changes[0].object
    view.put(replace(stored, spec=replace(stored.spec, cron=LONG)))
    assert set_schedule(view, request(cron=LONG, keep=9), sealer, START).changes


@pytest.mark.parametrize("why_not", [why_no_schedule, why_no_refresh])
@pytest.mark.parametrize("zone", ["", "CRON_TZ=Europe/Berlin "])
def test_new_schedule_with_six_fields_is_refused(why_not, zone: str) -> None:
    assert "five fields, not six" in why_not(zone + SIX_FIELDS, START)
    assert not why_not(f"{zone}0 3 * * *", START)


@pytest.mark.parametrize("label", [JOB_SCHEDULE, UPDATE_SCHEDULE])
def test_label_with_six_fields_is_accepted_only_if_it_is_stored(label: str) -> None:
    spec = replace(make_spec(), labels={label: SIX_FIELDS})
    with pytest.raises(InvalidArgument, match="five fields, not six"):
        check_new_schedules(spec, [make_spec()])
    check_new_schedules(spec, [spec])


def test_stored_schedule_with_six_fields_is_due_as_before() -> None:
    midnight = START.replace(hour=0, minute=0, second=0, microsecond=0)
    assert next_run(SIX_FIELDS, midnight) == midnight.replace(minute=3)
