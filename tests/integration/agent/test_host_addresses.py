"""The agent's reports on IP addresses, in a network namespace of the test."""

import subprocess
import sys

import pytest

_ADDRESSES = ("192.0.2.1", "192.0.2.2", "2001:db8::1", "192.0.2.9", "2001:db8::9")
_SCRIPT = """
ip link set lo up
ip link add lan type veth peer name far && ip link set lan up && ip link set far up
ip address add 192.0.2.1/24 dev lan && ip address add 192.0.2.2/24 dev lan
ip address add 2001:db8::1/64 dev lan nodad
echo $1 | tee /proc/sys/net/ipv4/ip_nonlocal_bind >/proc/sys/net/ipv6/ip_nonlocal_bind
exec "$0" -c "$2"
"""


@pytest.mark.root
@pytest.mark.parametrize(("nonlocal_bind", "others"), [("0", "missing"), ("1", "bindable")])
def test_own_addresses_are_told_from_bindable_ones(nonlocal_bind: str, others: str) -> None:
    program = "from agent.api.checks.host_addresses import address_state as state;"
    program += f"print(*map(state, {_ADDRESSES}))"
    command = ["unshare", "--net", "sh", "-ec", _SCRIPT, sys.executable, nonlocal_bind, program]
    states = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert states.split() == ["own", "own", "own", others, others]
