"""What `shoal volume move` does about its images, and about a change during a long copy."""

from contextlib import contextmanager

from msgspec.structs import replace

from shoal.cli.backup import move_passes
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.volume_moves import MoveEvent
from shoal.model.api.volume_transfer import VolumePlace
from shoal.model.volumes.copy_progress import CopyProgress
from tests.unit.shoal.cli.following.scripted_manager import Lines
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
