"""What `shoal volume move` does about its images, and about a change during a long copy."""

from contextlib import contextmanager

from msgspec.structs import replace

from shoal.cli.volumes import move_passes
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.volume_moves import MoveEvent
from shoal.model.api.volume_transfer import HoldStatus, VolumePlace, VolumeUse
from shoal.model.volumes.copy_progress import CopyProgress
from shoal.model.volumes.room import CopySize, DiskRoom
from tests.unit.shoal.cli.following.scripted_manager import Fault, Lines
from tests.unit.shoal.cli.following.test_leader_changes import shoal
from tests.unit.shoal.cli.following.volume_commands import MOVE
from tests.unit.shoal.cli.following.waiting_commands import Row

__all__ = ["shoal"]

COMMAND = "volume move data --node m1 --to w1 --keep"
PLACE = VolumePlace(node_id="m1", hostname="m1", is_claimed=True, waiting=())
IN_USE, OUTDATED = [PLACE], [replace(PLACE, is_claimed=False, is_outdated=True)]


def test_move_fails_if_its_source_has_become_outdated_meanwhile(shoal) -> None:
    script = MOVE | {api.VOLUME_PLACES: (IN_USE, IN_USE, OUTDATED)}
    status, output, manager = shoal(Row(COMMAND, None, script))
    assert status == 1
    assert "another command has moved or restored volume data meanwhile" in output
    assert api.HOLD_FINISH not in [seen.route for seen in manager.carried_out]


def test_copy_that_was_outdated_from_the_start_can_be_moved(shoal) -> None:
    assert shoal(Row(COMMAND, None, MOVE | {api.VOLUME_PLACES: OUTDATED}))[0] == 0


def test_move_ends_if_a_node_goes_down_while_it_fetches_an_image(shoal) -> None:
    fetching = Lines([MoveEvent(image="db:1"), MoveEvent(error="node w1 is down")])
    script = MOVE | {api.VOLUME_MOVE_PASS: (fetching, MOVE[api.VOLUME_MOVE_PASS])}
    status, output, _ = shoal(Row(COMMAND, None, script))
    assert (status, "volume data was not moved: node w1 is down" in output) == (1, True)


def test_move_names_the_task_that_is_slow_to_stop(shoal) -> None:
    stopping = HoldStatus(id="h", stopped=False, waits_for="service db to stop on m1")
    script = MOVE | {api.HOLD_RENEW: (*[stopping] * 30, HoldStatus(id="h", stopped=True))}
    status, output, _ = shoal(Row(COMMAND, None, script))
    assert (status, output.count("Waiting for service db to stop on m1.")) == (0, 1)


def test_move_names_the_image_that_it_awaits_and_goes_on_without_it(shoal) -> None:
    waiting, done = MoveEvent(image="db:1"), MoveEvent(is_done=True, token="t")
    fetching = Lines([waiting, waiting, MoveEvent(warning="no registry"), done])
    script = MOVE | {api.VOLUME_MOVE_PASS: (fetching, Lines([done]))}
    status, output, _ = shoal(Row(COMMAND, None, script))
    assert status == 0
    assert output.count("Fetching image db:1 on w1") == 1
    assert "warning: no registry" in output


def test_finished_bar_of_a_pass_shows_its_last_progress(shoal, monkeypatch) -> None:
    shown = []

    @contextmanager
    def showing(_title, progress_at):
        yield
        shown.append(progress_at(0).done)

    monkeypatch.setattr(move_passes, "showing_copy", showing)
    last = MoveEvent(progress=CopyProgress(done=40), is_done=True, token="t")
    events = Lines([MoveEvent(progress=CopyProgress(done=11)), last])
    assert shoal(Row(COMMAND, None, MOVE | {api.VOLUME_MOVE_PASS: events}))[0] == 0
    assert set(shown) == {40}


def routes_of(manager) -> list:
    return [seen.route for seen in manager.carried_out if seen.is_write]


def test_volume_that_outgrows_the_target_is_refused_before_the_stop(shoal) -> None:
    small = VolumeUse(exists=True, size=CopySize(expected=1, least=1), room=DiskRoom(free=50))
    grown = replace(small, size=CopySize(expected=99, least=99))
    script = MOVE | {api.VOLUME_STATUS: (*[small] * 6, grown)}
    status, output, manager = shoal(Row(COMMAND, None, script))
    assert (status, "has no room for a copy of data" in output) == (1, True)
    assert api.VOLUME_MOVE_PASS in routes_of(manager)
    assert api.HOLD_CREATE not in routes_of(manager)


def interrupted_at_handover(shoal, places: list[VolumePlace]):
    row = Row(COMMAND, None, MOVE | {api.VOLUME_PLACES: places, api.VOLUME_REMOVE: "done"})
    requests = [seen.route for seen in shoal(row)[2].carried_out]
    last = max(n for n, route in enumerate(requests) if route is api.VOLUME_MOVE_PASS)
    return shoal(row, last, Fault.CTRL_C)


def test_interrupted_handover_is_taken_back_after_the_hold_has_ended(shoal) -> None:
    status, output, manager = interrupted_at_handover(shoal, IN_USE)
    assert status
    assert routes_of(manager)[-2:] == [api.HOLD_RELEASE, api.VOLUME_REMOVE]
    assert "repeat the command to continue" in output


def test_copy_that_services_use_is_not_taken_back(shoal) -> None:
    _, output, manager = interrupted_at_handover(shoal, [replace(PLACE, node_id="w1")])
    assert api.VOLUME_REMOVE not in routes_of(manager)
    assert "The services stay on their node" not in output
