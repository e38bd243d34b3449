"""Which of a container's connections count; the tables are as the kernel writes them."""

import pytest

from agent.network.connections.inbound_connections import count_delivering, count_inbound

EMPTY = "00000000:00000000 00:00000000 00000000\n"
HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid\n"
LISTENS = "   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0\n"
SERVED = "   1: 0700000A:0050 0300000A:D431 01 00000000:00000000 02:000A 00000000     0\n"
BEGUN = "   2: 0700000A:0050 0300000A:D432 03 00000000:00000000 02:000A 00000000     0\n"
OVER = "   3: 0700000A:0050 0300000A:D433 06 00000000:00000000 02:000A 00000000     0\n"
CLIENT = "   4: 0700000A:D431 0400000A:0050 01 00000000:00000000 02:000A 00000000     0\n"
PROBE = "   5: 0100007F:0050 0100007F:D435 01 00000000:00000000 02:000A 00000000     0\n"
HEAD6 = "  sl  local_address                         remote_address                        st\n"
LISTENS6 = f"   0: {'0' * 32}:01BB {'0' * 32}:0000 0A {EMPTY}"
SERVED6 = (
    "   1: 0000000000000000FFFF00000700000A:01BB 0000000000000000FFFF00000300000A:D431 01"
    f" {EMPTY}"
)
PROBE6 = f"   2: {'0' * 24}01000000:01BB {'0' * 24}01000000:D435 01 {EMPTY}"


def test_established_and_half_open_inbound_connections_count() -> None:
    assert count_inbound([HEAD + LISTENS + SERVED + BEGUN, HEAD6 + LISTENS6 + SERVED6]) == 3


def test_outbound_loopback_and_closed_connections_do_not_count() -> None:
    assert (
        count_inbound([HEAD + LISTENS + OVER + CLIENT + PROBE, HEAD6 + LISTENS6 + PROBE6]) == 0
    )


def test_no_connection_counts_without_a_listener() -> None:
    assert count_inbound([HEAD + SERVED, HEAD6]) == 0
    assert count_inbound(["", HEAD6]) == 0


def test_dual_stack_listener_counts_ipv4_connections() -> None:
    """A dual-stack socket is listed only in the IPv6 table."""
    both = f"   0: {'0' * 32}:0050 {'0' * 32}:0000 0A {EMPTY}"
    assert count_inbound([HEAD + SERVED, HEAD6 + both]) == 1


@pytest.mark.parametrize("state", ["04", "09", "0B"])
@pytest.mark.parametrize(("queued", "retries", "count"), [(3, 1, 1), (1, 0, 0), (3, 4, 0)])
def test_closed_socket_counts_while_it_has_data_for_a_live_peer(state, queued, retries, count):
    row = f"1: 0700000A:0050 0300000A:D431 {state} {queued:08X}:00000000 01:0A {retries:08X}\n"
    assert count_inbound([HEAD + LISTENS + row]) == count
    assert count_delivering([HEAD + row + OVER]) == count


def test_connection_that_the_client_has_half_closed_counts() -> None:
    assert count_inbound([HEAD + LISTENS + SERVED.replace(" 01 ", " 08 ")]) == 1
