"""A change of settings is rolled out even if its client left while it was being stored."""

from manager.api.apps.editor.settings_rollout import lasting_stream
from shoal.model.api.apps.deploys import DeployEvent


class LeftCall:
    async def stream(self, _):
        raise ConnectionResetError("Cannot write to closing transport")


async def test_stream_to_a_client_that_has_left_takes_events():
    response, send = await lasting_stream(LeftCall(), ["a notice"])
    await send(DeployEvent(notice="another"))
    assert not response.prepared
