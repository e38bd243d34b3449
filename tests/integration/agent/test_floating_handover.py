"""The handover rules of the floating IP, in a network namespace of their own."""

import subprocess
import sys

import pytest

from agent.floating_ip import handover
from agent.network.link_plan import KernelNames
from shoal.model.ingress.floating_ip import Candidate, FloatingPlan

pytestmark = pytest.mark.root

# Sends an ACK of an unknown connection with a TTL, and prints whether a reset comes back.
_PROBE = """
import select, socket, struct, sys
address, line = socket.inet_aton("127.0.0.1"), socket.socket(type=socket.SOCK_RAW, proto=6)
line.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, int(sys.argv[1]))
words = [40000, 443, 0, 1, 0, 1, 0x5010, 1000, 0, 0]
total = sum((*words, *struct.unpack("!4H", address * 2), 6, 20))
words[8] = 0xFFFF - total % 0xFFFF
line.sendto(struct.pack("!10H", *words), ("127.0.0.1", 0))
flags = []
while select.select([line], [], [], 0.2)[0]:
    flags.append(line.recv(100)[33])
print(any(flag & 4 for flag in flags))
"""


@pytest.mark.parametrize(("ttl", "is_reset"), [(64, True), (4, False)])
def test_holder_resets_no_packet_that_was_passed_on(ttl: int, is_reset: bool) -> None:
    own = Candidate(lan_address="127.0.0.2", vrrp_address="127.0.0.2")
    plan = FloatingPlan(address="127.0.0.1", candidates=(own,), own=0)
    rules = handover.rules(KernelNames("test"), plan, own, "lo")
    script = 'ip link set lo up; nft -f -; exec "$@"'
    command = ["unshare", "--net", "sh", "-ec", script, "-", sys.executable, "-c", _PROBE]
    said = subprocess.check_output([*command, str(ttl)], input=rules, text=True)
    assert said == f"{is_reset}\n"
