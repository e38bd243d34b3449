"""The hosts of a sandbox, their addresses, and the names of all kernel objects. Pure.

All names are derived from the sandbox's name and the number of its /24. So two sandboxes never
share one, and `down` finds everything from one small file, even after a crash. Used by every
other module of this package.
"""

import os
import re
from pathlib import Path
from typing import Literal

import msgspec

from shoal.model.errors import InvalidArgument, NotFound

Role = Literal["manager", "worker"]

MAX_MANAGERS = 89
MAX_WORKERS = 99
HOME_NETWORK = "192.168.77.0/24"
"""The LAN behind every router. As in real homes, they all use the same private addresses."""
HOME_ROUTER_ADDRESS = "192.168.77.1"
_HOME_ADDRESS = "192.168.77.2"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,22}[a-z0-9])?")
_MAX_SOCKET_PATH = 107


class HostPlan(msgspec.Struct, frozen=True, kw_only=True):
    """One host of a sandbox, and the names of its kernel objects."""

    sandbox: str
    name: str
    role: Role
    subnet: int
    number: int
    directory: Path
    is_behind_nat: bool = False

    @property
    def address(self) -> str:
        """The IP address of the host's `eth0`."""
        return _HOME_ADDRESS if self.is_behind_nat else self.public_address

    @property
    def public_address(self) -> str:
        """The IP address on the sandbox's bridge: the host's own, or its router's."""
        return f"10.77.{self.subnet}.{self.number}"

    @property
    def shown_address(self) -> str:
        nat = f" (NAT {self.public_address})" if self.is_behind_nat else ""
        return self.address + nat

    @property
    def mac(self) -> str:
        """A fixed MAC address, so that peers' ARP entries survive a power cut."""
        return f"02:53:0a:4d:{self.subnet:02x}:{self.number:02x}"

    @property
    def netns(self) -> str:
        return f"shoal-{self.sandbox}-{self.name}"

    @property
    def router_netns(self) -> str:
        return f"{self.netns}-router"

    @property
    def instance(self) -> str:
        """Prefix of the names of kernel objects that the host's daemons create."""
        return f"s{self.subnet:02x}{self.name}"

    @property
    def state(self) -> Path:
        return self.directory / "state"

    @property
    def run(self) -> Path:
        return self.directory / "run"

    @property
    def log(self) -> Path:
        """The daemons' log: in the run directory while the state's disk is read-only."""
        is_read_only = self.state.exists() and os.statvfs(self.state).f_flag & os.ST_RDONLY
        return (self.run if is_read_only else self.state) / "host.log"

    @property
    def socket(self) -> Path:
        return self.run / "docker.sock"

    @property
    def docker_host(self) -> str:
        return f"unix://{self.socket}"

    @property
    def cgroup(self) -> str:
        """The cgroup of the host's daemons and `exec` commands, but not its containers."""
        return f"shoal-sandbox/{self.sandbox}/{self.name}"

    @property
    def reset_cgroup(self) -> str:
        """The cgroup of the process outside of the host that reboots it on request."""
        return f"{self.cgroup}-reset"

    @property
    def container_cgroup(self) -> str:
        return f"shoal/{self.instance}"


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of `shoal sandbox up` that last for the life of a sandbox."""

    managers: int
    workers: int
    uplink: bool
    mesh: bool = False
    behind_nat: tuple[str, ...] = ()

    def describe(self) -> str:
        parts = [f"{self.managers} managers", f"{self.workers} workers"]
        parts += ["with an uplink"] if self.uplink else []
        parts += ["with a mesh"] if self.mesh else []
        parts += [f"{' and '.join(self.behind_nat)} behind NAT"] if self.behind_nat else []
        return ", ".join(parts)


class SandboxPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A sandbox, as stored in `sandbox.json`."""

    name: str
    subnet: int
    managers: int
    workers: int
    uplink: bool
    base: Path
    forwarding_was: str = ""  # the machine's ip_forward before --uplink enabled it
    mesh: bool = False
    behind_nat: tuple[str, ...] = ()

    @property
    def layout(self) -> Layout:
        return Layout(**{name: getattr(self, name) for name in Layout.__struct_fields__})

    @property
    def directory(self) -> Path:
        return self.base / self.name

    @property
    def link_netns(self) -> str:
        return f"shoal-{self.name}-link"

    @property
    def machine_link(self) -> str:
        """The name of the local machine's interface on the sandbox's network."""
        return f"shoal-{self.subnet}"

    @property
    def machine_address(self) -> str:
        return f"10.77.{self.subnet}.1"

    @property
    def network(self) -> str:
        return f"10.77.{self.subnet}.0/24"

    @property
    def nft_table(self) -> str:
        return f"shoal-sandbox-{self.subnet}"

    @property
    def hosts(self) -> list[HostPlan]:
        managers = [self._host("m", "manager", 10, i) for i in range(1, self.managers + 1)]
        workers = [self._host("w", "worker", 100, i) for i in range(1, self.workers + 1)]
        return managers + workers

    def host(self, name: str) -> HostPlan:
        for host in self.hosts:
            if host.name == name:
                return host
        known = ", ".join(host.name for host in self.hosts)
        raise NotFound(f"sandbox {self.name} has no host {name}; its hosts are {known}")

    def _host(self, letter: str, role: Role, first: int, index: int) -> HostPlan:
        return HostPlan(
            sandbox=self.name,
            name=f"{letter}{index}",
            role=role,
            subnet=self.subnet,
            number=first + index,
            directory=self.directory / f"{letter}{index}",
            is_behind_nat=f"{letter}{index}" in self.behind_nat,
        )


def check_name(name: str) -> None:
    """Reject a name that is invalid in a path, namespace name or cgroup name."""
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"{name!r} is not a valid sandbox name: use up to 24 of a-z, 0-9 and inner dashes",
            field="name",
        )


def check_path_length(base: Path, name: str) -> None:
    """Reject a directory whose socket paths would exceed the Linux limit."""
    longest = base / name / f"w{MAX_WORKERS}" / "run" / "docker-readonly.sock"
    over = len(os.fsencode(longest)) - _MAX_SOCKET_PATH
    if over > 0:
        raise InvalidArgument(
            f"{base / name} is {over} bytes too long for the sockets of its hosts: use a"
            " shorter directory or name",
            field="dir",
        )


def check_size(managers: int, workers: int) -> None:
    """Require at least one manager, and no more hosts than there are IP addresses."""
    if not 1 <= managers <= MAX_MANAGERS:
        raise InvalidArgument(
            f"--managers must be from 1 to {MAX_MANAGERS}, not {managers}", field="managers"
        )
    if not 0 <= workers <= MAX_WORKERS:
        raise InvalidArgument(
            f"--workers must be from 0 to {MAX_WORKERS}, not {workers}", field="workers"
        )


def check_behind_nat(layout: Layout) -> None:
    """Require that the names are hosts of the sandbox, and that one host stays reachable."""
    names = [f"m{index}" for index in range(1, layout.managers + 1)]
    names += [f"w{index}" for index in range(1, layout.workers + 1)]
    for name in layout.behind_nat:
        if name not in names:
            raise InvalidArgument(
                f"--behind-nat: there is no host {name!r}; the hosts are {', '.join(names)}",
                field="behind_nat",
            )
    if set(layout.behind_nat) == set(names):
        raise InvalidArgument(
            "--behind-nat names every host: leave at least one that the others can reach",
            field="behind_nat",
        )
