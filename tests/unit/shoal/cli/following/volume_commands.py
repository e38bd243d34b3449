"""The rows of `shoal volume`, as in `waiting_commands`."""

from msgspec.structs import replace

from shoal.cli.volumes.host_volume import wait_for_reboots
from shoal.model.api.replicated_volumes import (
    CopyState,
    CopyStatus,
    ReplicatedVolumeStatus,
    VolumeChange,
    VolumeState,
)
from shoal.model.api.routes import docker_routes as docker
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.routes.route import Route
from shoal.model.api.volume_moves import MoveEvent
from shoal.model.api.volume_transfer import (
    HoldRequest,
    HoldStatus,
    RestoreTarget,
    VolumePlace,
    VolumeUse,
)
from shoal.model.services.dockerenv import with_users
from tests.unit.shoal.cli.following.scripted_manager import Lines
from tests.unit.shoal.cli.following.waiting_commands import M1, ROLLOUT, W1, Row, restores


def _places(node: str) -> tuple[list[VolumePlace], ...]:
    waiting = VolumePlace(
        node_id=node, hostname=node, is_claimed=True, waiting=("web",), services=("s",)
    )
    return *[[waiting]] * 4, [replace(waiting, waiting=())]


def held(node: str) -> dict[Route, object]:
    hold = HoldStatus(id="h", stopped=False)
    return {
        api.VOLUME_STATUS: VolumeUse(exists=True, labels=with_users({}, {})),
        api.VOLUME_PLACES: _places(node),
        api.VOLUME_RESTORE_TARGET: RestoreTarget(node_id=node, hostname=node),
        api.SERVICE_VERIFY: ROLLOUT,
        api.HOLD_CREATE: hold,
        api.HOLD_START: [],
        api.VOLUME_MOVE_PASS: Lines([MoveEvent(), MoveEvent(is_done=True, token="t")]),
        api.HOLD_RENEW: (hold, replace(hold, stopped=True)),
        **dict.fromkeys((api.HOLD_FINISH, api.HOLD_RELEASE), "done"),
        **dict.fromkeys((api.VOLUME_BACKUP, api.VOLUME_RESTORE, api.VOLUME_USE), "done"),
    }


COPY = CopyStatus(node="w1", hostname="w1", state=CopyState.PRIMARY)
REPLICATED = ReplicatedVolumeStatus(name="data", state=VolumeState.OK, copies=(COPY,))
MOVING = replace(REPLICATED, state=VolumeState.MOVING, is_busy=True)


def _replicated(command: str, route: Route, says: str) -> Row:
    script = {
        route: VolumeChange(volumes=("data",), node="w1"),
        api.REPLICATED_VOLUME_LIST: (*[[MOVING]] * 3, [REPLICATED]),
        api.HOLD_CREATE: HoldStatus(id="", stopped=False),
        api.VOLUME_PLACES: _places("w1"),
    }
    return Row(command, route, script, says)


MOVE = held("w1") | {docker.NODE_INSPECT: (M1, W1)}
REPLACE = held("w1") | {
    api.VOLUME_STATUS: VolumeUse(exists=True, has_files=True),
    api.VOLUME_REMOVE: "done",
}
VOLUMES = [
    Row("volume move data --node m1 --to w1 --keep", api.HOLD_CREATE, MOVE, "Moved data"),
    Row("volume use data --node w1", api.HOLD_CREATE, held("w1"), "Services now use"),
    Row("volume backup data data.backup --stop", api.HOLD_CREATE, held("w1")),
    Row("volume restore data saved.backup", api.HOLD_CREATE, held("w1"), "Restored volume"),
    Row("volume restore data saved.backup --force -y", api.HOLD_CREATE, REPLACE, "Restored"),
    Row(
        "volume restore data saved.backup --node w1",
        api.HOLD_CREATE,
        held("w1")
        | {
            api.HOLD_START: list(restores("running")),
            api.APP_RESTORE_STATUS: restores("running", "done"),
            docker.NODE_INSPECT: W1,
        },
        "Restored volume",
    ),
    _replicated("volume replicate data", api.REPLICATED_VOLUME_CONVERT, "is replicated on w1"),
    _replicated("volume move data --to w1", api.REPLICATED_VOLUME_MOVE, "Moved data"),
    _replicated("volume promote data --node w1 -y", api.REPLICATED_VOLUME_PROMOTE, "now use"),
    Row(
        "volume move (after a reboot)",
        None,
        {
            api.HOLD_CREATE: tuple(
                HoldStatus(id="", stopped=False, waits_for=w) for w in ("w1", "w1", "")
            )
        },
        steps=lambda client: wait_for_reboots(client, HoldRequest(volumes=("data",))),
        election=200,
    ),
]
