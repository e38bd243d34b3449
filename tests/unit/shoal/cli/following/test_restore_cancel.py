"""`shoal app restore --cancel` says what the restore has already changed."""

import pytest
from msgspec.structs import replace

from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.stored_causes import Why
from tests.builders import START
from tests.unit.shoal.cli.following.test_leader_changes import shoal
from tests.unit.shoal.cli.following.waiting_commands import Row

__all__ = ["shoal"]

RUNNING = RestoreStatus(id="r", app="shop", state=RestoreState.RUNNING, started_at=START)


def cancelled(aftermath: str, *, has_replaced_data: bool = False) -> RestoreStatus:
    error = Why.RESTORE_CANCELLED(detail=f". {aftermath}").text
    return replace(
        RUNNING, state=RestoreState.FAILED, error=error, has_replaced_data=has_replaced_data
    )


def cancel(shoal, *statuses: RestoreStatus | None) -> tuple[int, str]:
    script = {api.APP_RESTORE_STATUS: statuses, api.APP_RESTORE_CANCEL: "done"}
    return shoal(Row("app restore --app shop --cancel", None, script))[:2]


@pytest.mark.parametrize(
    "aftermath", ["No volume was changed.", "Restored: a. Not changed: b."]
)
def test_cancel_names_what_was_changed(shoal, aftermath: str) -> None:
    said = f"Cancelled the restore of shop. {aftermath}\n"
    assert cancel(shoal, RUNNING, cancelled(aftermath)) == (0, said)


def test_cancel_after_the_data_was_replaced_fails(shoal) -> None:
    late = cancelled("The data is restored. To return: UNDO", has_replaced_data=True)
    status, output = cancel(shoal, RUNNING, late)
    assert (status, "Cancelled" in output) == (1, False)
    assert "too late" in output
    assert "To return: UNDO" in output


@pytest.mark.parametrize("earlier", [None, cancelled("Old.", has_replaced_data=True)])
def test_result_of_an_earlier_restore_is_not_reported(shoal, earlier) -> None:
    status, output = cancel(shoal, earlier)
    assert (status, "Old." in output) == (0, False)
