"""Elements of nftables sets are encoded as nested netlink attributes."""

import pytest

from agent.network.netlink.channel import attribute, nested
from agent.network.nftables.messages import add_elements


@pytest.mark.parametrize("key", [b"k" * length for length in (1, 4, 6, 20)])
@pytest.mark.parametrize("data", [b"d" * length for length in (0, 3, 8, 20)])
def test_element_has_its_key_and_data_with_padding(key: bytes, data: bytes) -> None:
    (request,) = add_elements("table", "set", [(key, data)] * 2)
    element = nested(1, nested(1, attribute(1, key)), nested(2, data) if data else b"")
    assert request.body.endswith(nested(3, element, element))
