"""A node's labels are written again only if the node has changed meanwhile."""

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest

from shoal.cli.node import replacement
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.model.errors import Internal


@pytest.mark.parametrize(
    ("body", "writes"),
    [
        (b'{"message": "rpc error: code = Unknown desc = update out of sequence"}', 2),
        (b'{"message": "reworded", "Code": "OutOfSequence"}', 2),
        (b'{"message": "internal error"}', 1),
    ],
)
async def test_only_a_stale_update_is_repeated(monkeypatch, body, writes) -> None:
    write = AsyncMock(side_effect=[error_from_response(500, body), None])
    monkeypatch.setattr(replacement, "inspect_node", AsyncMock())
    monkeypatch.setattr(replacement, "set_labels", write)
    with pytest.raises(Internal) if writes == 1 else nullcontext():
        await replacement._edit_labels(None, "n1", lambda _: {})
    assert write.await_count == writes
