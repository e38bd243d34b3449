"""Which of a container's connections count; the tables are as the kernel writes them."""

from agent.network.inbound_connections import count_inbound

HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid\n"
LISTENS = "   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0\n"
SERVED = "   1: 0700000A:0050 0300000A:D431 01 00000000:00000000 02:000A 00000000     0\n"
BEGUN = "   2: 0700000A:0050 0300000A:D432 03 00000000:00000000 02:000A 00000000     0\n"
OVER = "   3: 0700000A:0050 0300000A:D433 06 00000000:00000000 02:000A 00000000     0\n"
CLIENT = "   4: 0700000A:D431 0400000A:0050 01 00000000:00000000 02:000A 00000000     0\n"
PROBE = "   5: 0100007F:0050 0100007F:D435 01 00000000:00000000 02:000A 00000000     0\n"
HEAD6 = "  sl  local_address                         remote_address                        st\n"
LISTENS6 = f"   0: {'0' * 32}:01BB {'0' * 32}:0000 0A 00000000:00000000\n"
SERVED6 = (
    "   1: 0000000000000000FFFF00000700000A:01BB 0000000000000000FFFF00000300000A:D431 01"
    " 00000000:00000000\n"
)
PROBE6 = f"   2: {'0' * 24}01000000:01BB {'0' * 24}01000000:D435 01 00000000:00000000\n"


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
    both = f"   0: {'0' * 32}:0050 {'0' * 32}:0000 0A 00000000:00000000\n"
    assert count_inbound([HEAD + SERVED, HEAD6 + both]) == 1
