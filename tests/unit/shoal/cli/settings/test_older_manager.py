"""A manager before 0.3 has no settings, whichever way it refuses their route."""

import pytest

from shoal.cli.apps.stored_settings import stored_settings
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.model.api.routes.shoal_routes import SETTINGS_REVEAL
from shoal.model.errors import NotFound, PermissionDenied


class Refusing:
    def __init__(self, error):
        self._error = error

    async def get(self, *_):
        raise self._error


@pytest.mark.parametrize(
    "error",
    [
        NotFound("page not found"),
        error_from_response(403, b'{"message":"GET /x needs the role admin, not deployer"}'),
    ],
)
async def test_unknown_route_means_no_settings(error):
    assert await stored_settings(Refusing(error), SETTINGS_REVEAL, "shop") is None


async def test_missing_right_is_reported():
    client = Refusing(PermissionDenied("GET /x needs the role deployer, not viewer"))
    with pytest.raises(PermissionDenied):
        await stored_settings(client, SETTINGS_REVEAL, "shop")
