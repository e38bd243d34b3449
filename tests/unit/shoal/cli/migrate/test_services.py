"""An update of a Swarm service that meets another one is repeated, but not for ever."""

import asyncio
from contextlib import nullcontext

import pytest

from shoal.cli.client.api import Client
from shoal.cli.migrate.services import _UPDATE_ATTEMPTS, _update
from shoal.model.errors import OutOfSequence


class BusySwarm(Client):
    """Updates its service itself after each of the first `conflicts` reads."""

    def __init__(self, conflicts: int) -> None:
        self.conflicts, self.version, self.spec = conflicts, 0, {"Name": "web"}

    async def get(self, _path, _model):
        await asyncio.sleep(0)
        read = {"Version": {"Index": self.version}, "Spec": self.spec}
        self.version = min(self.version + 1, self.conflicts)
        return read

    async def send(self, _method, _path, *, body, query):
        if query["version"] != str(self.version):
            raise OutOfSequence("update out of sequence")
        self.spec = body


@pytest.mark.looptime
@pytest.mark.parametrize("conflicts", [_UPDATE_ATTEMPTS - 1, _UPDATE_ATTEMPTS])
async def test_update_is_repeated_up_to_its_bound_and_then_fails(conflicts: int) -> None:
    swarm, is_too_busy = BusySwarm(conflicts), conflicts == _UPDATE_ATTEMPTS
    with pytest.raises(OutOfSequence) if is_too_busy else nullcontext():
        await _update(swarm, "/services/web", lambda spec: spec | {"Labels": {}})
    assert ("Labels" in swarm.spec) is not is_too_busy
