"""The steps of the self-test, and the remedy for each failure."""

from typing import NamedTuple

from agent.runtime.oci.host_limits import lxc_remedy
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.model.api.self_test import MEMORY_REMEDY, SelfTestStep

_DENIALS = "look for a denial in `journalctl -k | grep -i denied`, and correct that profile"
_FILE_SYSTEM = "put Shoal's state directory on a local ext4, XFS or Btrfs file system"
_USER_NAMESPACE = (
    "this host is in a user namespace, as an unprivileged LXC container is: allow nesting for"
    " it (Proxmox: `pct set ID --features nesting=1,keyctl=1`) and update LXC, or use a"
    " virtual machine"
)


class HostCheck(NamedTuple):
    """`action` completes "this host can". If it `is_essential`, no container runs without."""

    action: str
    remedy: str
    is_essential: bool = False

    def result(self, error: str) -> SelfTestStep:
        if not error:
            return SelfTestStep(action=self.action)
        remedy = self.remedy
        if "no space left" in error.lower():
            remedy = "free disk space: `df -h` and `docker system df` show what uses it"
        elif self.is_essential and IN_USER_NAMESPACE:
            remedy = _USER_NAMESPACE
        return SelfTestStep(
            action=self.action, error=error, remedy=remedy, is_fatal=self.is_essential
        )


UNPACK = HostCheck(
    "unpack an image layer", f"{_FILE_SYSTEM} with free space", is_essential=True
)
START = HostCheck(
    "start a container",
    "correct what `shoal doctor` reports about the kernel and programs. If the error is from"
    " crun or runc, set `default_runtime` to the other one in /etc/shoal/host.toml, and run"
    f" `shoal restart`. If it is from a mount, {_FILE_SYSTEM}",
    is_essential=True,
)
OPAQUE = HostCheck("hide the files that an image layer deletes", _FILE_SYSTEM)
OPTIONS = HostCheck(
    "start a container with the ingress's options",
    f"{_DENIALS}; or keep the ingress on other nodes with `shoal ingress on --node-label`",
)
LABEL = HostCheck(
    "keep its own AppArmor profiles off containers",
    "Shoal runs a copy of crun from its state directory: give that free space, and mount it"
    " without noexec. Shoal itself must run without a profile",
)
LISTEN = HostCheck("listen on a port in a container", _DENIALS)
NETWORK = HostCheck(
    "connect a container to a network",
    "run `modprobe -a bridge veth nft_chain_nat`; after a kernel upgrade, reboot first",
)
RESOLVE = HostCheck(
    "resolve a container's name",
    f"see the DNS server's errors in `journalctl -u shoal`; if there are none, {_DENIALS}",
)
PORT = HostCheck(
    "reach a published port",
    "let the firewall accept packets to and from the interfaces `shoal-*`; `nft list ruleset`"
    " shows its rules",
)
MEMORY = HostCheck("apply a memory limit", MEMORY_REMEDY)
MEMLOCK = HostCheck(
    "let a container lock unlimited memory, as Elasticsearch's Compose files ask",
    f"if an app needs that, {lxc_remedy('memlock', 'unlimited')}",
)
KEEPALIVED = HostCheck(
    "run keepalived, which a floating IP needs",
    "install the distribution's keepalived, 2.2.7 or later, and remove other ones from PATH."
    " If it does not watch a file, raise the sysctl fs.inotify.max_user_instances",
)

ALL = (
    UNPACK,
    START,
    OPAQUE,
    OPTIONS,
    LABEL,
    LISTEN,
    NETWORK,
    RESOLVE,
    PORT,
    MEMORY,
    *([MEMLOCK] if IN_USER_NAMESPACE else []),
    KEEPALIVED,
)
