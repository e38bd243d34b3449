"""File timestamps in built images, with and without `SOURCE_DATE_EPOCH`."""

from agent.build.builder.file_times import command_times, creation_time, time_variable
from tests.builders import START


def test_timestamps_are_not_clamped_by_default() -> None:
    assert command_times(None, START).latest is None
    assert creation_time(None) == ""
    assert time_variable(None, ()) == ()


def test_source_date_epoch_clamps_timestamps_and_sets_creation_time() -> None:
    assert command_times(7, START).latest == 7
    assert creation_time(7) == "1970-01-01T00:00:07Z"


def test_commands_get_source_date_epoch_unless_already_set() -> None:
    assert time_variable(5, ("A=1",)) == ("SOURCE_DATE_EPOCH=5",)
    assert time_variable(5, ("SOURCE_DATE_EPOCH=1",)) == ()
