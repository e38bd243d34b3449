"""A number with more digits than `int()` takes is refused or skipped, like any bad one."""

import pytest

from shoal.common.cluster.join_wire import split_address
from shoal.common.outbound.proxies import bypasses_proxy
from shoal.model.errors import InvalidArgument

DIGITS = "9" * 5000


def test_join_address_with_endless_port_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="invalid"):
        split_address(f"m1:{DIGITS}", 2377)


def test_no_proxy_entry_with_endless_port_matches_nothing() -> None:
    assert not bypasses_proxy("a.test", 443, f"a.test:{DIGITS}")
