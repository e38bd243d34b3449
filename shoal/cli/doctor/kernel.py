"""Check the kernel's version, and try each feature in temporary namespaces."""

import os
import platform
import re
from collections.abc import Iterable
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning

OLDEST = (5, 10)
"""The oldest supported kernel, Debian 11's: it has pidfd_open, clone into cgroups, NAT maps."""

_NAT = """table inet shoal_doctor {
  map ports { type inet_service : ipv4_addr . inet_service; }
  chain before {
    type nat hook prerouting priority dstnat; policy accept;
    dnat ip to tcp dport map @ports
    dnat ip to numgen random mod 2 map { 0 : 192.0.2.1, 1 : 192.0.2.2 }
  }
}
"""

_TRIALS = (
    ("a bridge", "bridge", ("ip", "link", "add", "t0", "type", "bridge")),
    ("a veth pair", "veth", ("ip", "link", "add", "t0", "type", "veth", "peer", "name", "t1")),
    (
        "a VXLAN device",
        "vxlan",
        ("ip", "link", "add", "t0", "type", "vxlan", "id", "7", "dstport", "4789"),
    ),
)


def version(host: CheckedHost) -> Iterable[Finding]:
    """Check the kernel's release."""
    del host
    return [judge_version(platform.release())]


def judge_version(release: str) -> Finding:
    """Judge whether a kernel of this release is new enough."""
    numbers = re.match(r"(\d+)\.(\d+)", release)
    if numbers is None:
        return warning(
            f"cannot parse a version from the kernel release {release!r}", "see `uname -r`"
        )
    if (int(numbers[1]), int(numbers[2])) < OLDEST:
        return problem(
            f"the kernel is {release}; Shoal needs {OLDEST[0]}.{OLDEST[1]} or newer",
            "boot a newer kernel",
        )
    return ok(f"the kernel is {release}")


def root(host: CheckedHost) -> Iterable[Finding]:
    """Report a problem if not running as root, which many checks need."""
    del host
    if os.geteuid() == 0:
        return []
    return [problem("not running as root: many checks cannot run", "run it as root")]


def features(host: CheckedHost) -> Iterable[Finding]:
    """Try to create devices, nftables rules and an overlay mount, each in its own namespace."""
    for name, module, command in _TRIALS:
        answer = host.run(("unshare", "--net", *command))
        yield judge_trial(name, module, answer.status, answer.output)
    answer = host.run(("unshare", "--net", "nft", "-f", "-"), stdin=_NAT)
    yield judge_trial("nftables with NAT maps", "nft_chain_nat", answer.status, answer.output)
    answer = host.run(("unshare", "--mount", "sh", "-euc", _OVERLAY))
    yield judge_trial("an overlay mount", "overlay", answer.status, answer.output)
    if not Path("/proc/sys/kernel/seccomp").exists():
        yield problem(
            "the kernel has no seccomp: containers would run unfiltered",
            "boot a kernel with CONFIG_SECCOMP_FILTER",
        )


_OVERLAY = """
mount -t tmpfs none /mnt
mkdir /mnt/lower /mnt/upper /mnt/work /mnt/merged
mount -t overlay none -o lowerdir=/mnt/lower,upperdir=/mnt/upper,workdir=/mnt/work /mnt/merged
"""


def judge_trial(name: str, module: str, status: int, output: str) -> Finding:
    """Return a finding from a probe's exit status and output."""
    if status == 0:
        return ok(f"the kernel can create {name}")
    reason = output.splitlines()[0] if output else f"status {status}"
    return problem(
        f"the kernel cannot create {name}: {reason}",
        f"load its module (`modprobe {module}`), or boot a kernel that has it",
    )
