"""What a command says when a manager has closed its connection."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from shoal.cli.client.endpoint import TlsEndpoint
from shoal.cli.client.revocation import check_not_revoked
from shoal.model.errors import Unauthenticated, Unavailable

ENDPOINT = TlsEndpoint(url="", host="m1", port=2385, certificates=Path(), skip_verify=False)


@pytest.mark.parametrize(
    ("answer", "cause"),
    [(Unauthenticated, "revoked or has expired"), (Unavailable, "or the manager is down")],
)
async def test_lost_connection_is_explained_by_the_next_answer(answer, cause):
    client = AsyncMock(**{"send.side_effect": [b"{}", answer("no")]})
    await check_not_revoked(client, ENDPOINT, Unavailable("no quorum"))
    with pytest.raises(answer, match=f"result is unknown\n.*{cause}"):
        await check_not_revoked(client, ENDPOINT, Unavailable("the result is unknown"))
