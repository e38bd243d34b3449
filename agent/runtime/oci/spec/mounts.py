"""Builds the ordered mount list for `bundle`: Docker's defaults, then the user's. Pure."""

from typing import Any

from agent.runtime.oci.spec.process_spec import INIT, has_init
from agent.runtime.oci.spec.request import ContainerRequest, ResolvedMount
from agent.runtime.oci.spec.security import security
from shoal.model.errors import InvalidArgument

SHM_SIZE = 64 << 20
TMPFS_DEFAULTS = ("noexec", "nosuid", "nodev")
_FLAGS = ("exec", "suid", "dev", "atime", "diratime", "relatime", "strictatime", "mand")
_PAIRS = (("ro", "rw"), ("sync", "async"), *((flag, f"no{flag}") for flag in _FLAGS))
_OPPOSITES = dict(_PAIRS) | {other: first for first, other in _PAIRS}
_PROPAGATIONS = {"private", "rprivate", "shared", "rshared", "slave", "rslave"}


def mounts(request: ContainerRequest) -> list[dict[str, Any]]:
    """Return all mounts; a user's mount replaces a default one at the same path."""
    user_mounts = _tmpfs(request) + [_bind(mount) for mount in request.mounts]
    user_mounts += _files(request, {mount["destination"] for mount in user_mounts})
    taken = {mount["destination"] for mount in user_mounts}
    if "/dev" in taken:  # the user's /dev contains these directories too
        taken |= {"/dev/pts", "/dev/mqueue", "/dev/shm"}  # noqa: S108
    defaults = [mount for mount in _defaults(request) if mount["destination"] not in taken]
    # A mount below another one must come after it, or it would be hidden.
    user_mounts.sort(key=lambda mount: mount["destination"].rstrip("/").count("/"))
    return defaults + user_mounts


def _defaults(request: ContainerRequest) -> list[dict[str, Any]]:
    read = "rw" if request.host.privileged else "ro"
    writable_cgroups = security(request.host.security_opt).writable_cgroups
    if writable_cgroups is None:
        writable_cgroups = request.host.privileged
    cgroups = "rw" if writable_cgroups else "ro"
    safe = ["nosuid", "noexec", "nodev"]
    return [
        _mount("proc", "proc", "/proc", safe),
        _mount("tmpfs", "tmpfs", "/dev", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
        _mount(
            "devpts",
            "devpts",
            "/dev/pts",
            ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        _mount("sysfs", "sysfs", "/sys", [*safe, read]),
        _mount("cgroup", "cgroup", "/sys/fs/cgroup", [cgroups, *safe]),
        _mount("mqueue", "mqueue", "/dev/mqueue", safe),  # shows the container's IPC namespace
        *_shm(request, safe),
    ]


def _shm(request: ContainerRequest, safe: list[str]) -> list[dict[str, Any]]:
    if request.host.ipc_mode == "none":
        return []
    if request.host.ipc_mode == "host":
        return [_mount("bind", "/dev/shm", "/dev/shm", ["rbind", *safe])]  # noqa: S108
    if request.shm:
        return [_mount("bind", request.shm, "/dev/shm", ["rbind", *safe])]  # noqa: S108
    size = request.host.shm_size or SHM_SIZE
    return [_mount("tmpfs", "shm", "/dev/shm", [*safe, "mode=1777", f"size={size}"])]  # noqa: S108


def _tmpfs(request: ContainerRequest) -> list[dict[str, Any]]:
    found = [
        _mount(
            "tmpfs",
            "tmpfs",
            target,
            [*TMPFS_DEFAULTS, *(word for word in text.split(",") if word)],
        )
        for target, text in request.host.tmpfs.items()
    ]
    for mount in request.host.mounts:
        if mount.type != "tmpfs":
            continue
        options = list(TMPFS_DEFAULTS)
        if mount.tmpfs_options is not None:
            options += mount.tmpfs_options.mount_options()
        if mount.read_only:
            options.append("ro")
        found.append(_mount("tmpfs", "tmpfs", mount.target, options))
    return found


def _bind(mount: ResolvedMount) -> dict[str, Any]:
    propagation = mount.propagation or "rprivate"
    if propagation not in _PROPAGATIONS:
        raise InvalidArgument(
            f'invalid propagation mode "{propagation}": use one of {sorted(_PROPAGATIONS)}',
            field="HostConfig.Mounts",
        )
    options = ["rbind" if mount.recursive else "bind", propagation, *mount.flags]
    if mount.read_only:
        options += ["ro", "rro"] if mount.read_only_recursive else ["ro"]
    return _mount("bind", mount.source, mount.target, options)


def _files(request: ContainerRequest, taken: set[str]) -> list[dict[str, Any]]:
    files = (
        (request.resolv_conf, "/etc/resolv.conf"),
        (request.hostname_file, "/etc/hostname"),
        (request.hosts, "/etc/hosts"),
    )
    options = ["rbind", "rprivate", *(["ro"] if request.host.readonly_rootfs else [])]
    found = [
        _mount("bind", source, target, options)
        for source, target in files
        if source and target not in taken
    ]
    if has_init(request.host):
        found.append(_mount("bind", request.init, INIT, ["bind", "ro"]))
    return found


def _mount(kind: str, source: str, target: str, options: list[str]) -> dict[str, Any]:
    """Of two opposite options only the later one is kept: crun 1.8 never clears a flag."""
    kept = [word for i, word in enumerate(options) if _OPPOSITES.get(word) not in options[i:]]
    return {"type": kind, "source": source, "destination": target, "options": kept}
