"""The input of `bundle`: a container's options and their resolved values. Pure.

The engine fills it in: it merges the options with the image's, resolves users, devices and
shared namespaces, and generates files, so `bundle` need not access the host.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.services.linux import CAPABILITIES


class User(msgspec.Struct, frozen=True, kw_only=True):
    """The user that runs the command, resolved from the image's passwd and group files."""

    uid: int = 0
    gid: int = 0
    groups: tuple[int, ...] = ()
    home: str = "/"


class ResolvedMount(msgspec.Struct, frozen=True, kw_only=True):
    """A bind mount, volume, secret or config: its path on the host and in the container.

    Attributes:
        propagation: empty for `rprivate`.
        read_only_recursive: mounts below it are read-only too.
        flags: further mount options, such as `nosuid`.
    """

    source: str
    target: str
    read_only: bool = False
    propagation: str = ""
    recursive: bool = True
    read_only_recursive: bool = False
    flags: tuple[str, ...] = ()


class ResolvedDevice(msgspec.Struct, frozen=True, kw_only=True):
    """A device node; `kind` is `c` (character) or `b` (block)."""

    path: str
    kind: str
    major: int
    minor: int
    mode: int = 0o666
    uid: int = 0
    gid: int = 0
    permissions: str = "rwm"


class ContainerRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A container to be converted to an OCI configuration.

    Attributes:
        id: of the container; its first 12 digits are the default host name.
        netns: path of the network namespace; empty: a new one without interfaces. Ignored if
            `NetworkMode` is `host`.
        namespaces: paths of other containers' namespaces for `container:<id>` modes, by `pid`,
            `ipc` or `uts`.
        block_devices: major and minor number, by path, of each device with a weight or rate
            limit.
        host_capabilities: the capabilities available on this host; the limit for `ALL` and
            privileged containers.
        resolv_conf: path of the generated file; empty: none. `hosts` and `hostname_file`
            likewise.
        shm: path of a /dev/shm shared with other containers; empty: its own.
        cgroup: path of its cgroup, `<parent>/<id>`.
        cgroup_v2: whether the host uses cgroup v2 only.
        in_user_namespace: whether the host itself is in one.
        seccomp: the compiled filter; None: no filter.
        apparmor_profile: a loaded profile, `unconfined`, or empty without AppArmor.
        link_env: environment variables about containers that it is linked to.
        init: path of a static init program on the host, for `HostConfig.Init`.
        terminal_size: (height, width) at the start.
    """

    id: str
    config: ContainerConfig
    host: HostConfig
    rootfs: str
    cgroup: str
    user: User = User()
    hostname: str = ""
    netns: str = ""
    namespaces: Mapping[str, str] = {}
    mounts: tuple[ResolvedMount, ...] = ()
    devices: tuple[ResolvedDevice, ...] = ()
    block_devices: Mapping[str, tuple[int, int]] = {}
    resolv_conf: str = ""
    hosts: str = ""
    hostname_file: str = ""
    shm: str = ""
    cgroup_v2: bool = False
    in_user_namespace: bool = False
    seccomp: Mapping[str, Any] | None = None
    apparmor_profile: str = ""
    link_env: tuple[str, ...] = ()
    init: str = ""
    terminal_size: tuple[int, int] = (0, 0)
    host_capabilities: tuple[str, ...] = CAPABILITIES
