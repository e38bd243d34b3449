"""The container of a git job: an empty root with the host's programs, and scratch space."""

import os
import platform
import ssl
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

import proto
import shoal
from agent.engine.limits import without_unsupported
from agent.git.leftovers import JobPlace
from agent.ingress.host_mounts import library_mounts
from agent.runtime.oci.spec.bundle import oci_config
from agent.runtime.oci.spec.request import ContainerRequest, ResolvedMount, User
from agent.runtime.oci.spec.seccomp import compile_profile, default_profile
from shoal.common.linux.background_work import KILLED_FIRST
from shoal.common.linux.programs import NOBODY
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.common.outbound.proxies import bypasses_proxy, proxy_variable
from shoal.common.outbound.sandbox_uplink import NO_UPLINK
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import FailedPrecondition
from shoal.model.git import limits
from shoal.model.git.addresses import Server

_SCRATCH = "/git"
"""The checkout is below it. Changing it would change `${PWD}`, and so restart services."""
_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
_GIT, _SSH = ("/usr/bin/git",), ("/usr/bin/ssh", "/usr/bin/ssh-keyscan")
_HOST_PATHS = (
    *(*_GIT, *_SSH, "/bin/sh", "/usr/libexec/git-core"),
    *("/etc/ld.so.cache", "/etc/hosts", "/etc/resolv.conf", "/etc/gai.conf"),
)
_START = (
    "import sys; sys.path += '/code', '/libraries';"
    " from shoal.cli.git_job.program import main; main()"
)
_HOST_CONFIG = HostConfig(
    network_mode="host",
    ipc_mode="none",
    readonly_rootfs=True,
    cap_drop=("ALL",),
    security_opt=("no-new-privileges",),
    memory=limits.MEMORY_BYTES,
    memory_swap=limits.MEMORY_BYTES,
    pids_limit=limits.PROCESSES,
    oom_score_adj=KILLED_FIRST,
    tmpfs={
        _SCRATCH: f"size={limits.SCRATCH_BYTES},nr_inodes={limits.SCRATCH_INODES},mode=1777",
        "/tmp": "size=16m,mode=1777",  # noqa: S108 - the container's own
    },
)


def prepare_container(place: JobPlace, server: Server) -> dict[str, Any]:
    """Create the container's root, and return its OCI configuration. Blocking."""
    if not all(map(os.path.exists, _GIT + _SSH if server.scheme == "ssh" else _GIT)):
        raise FailedPrecondition(
            f"the manager {platform.node()} lacks git or ssh: run `sudo apt-get install git"
            " openssh-client` on every manager"
        )
    for code in (shoal.__file__, msgspec.__file__):
        if not os.stat(code).st_mode & stat.S_IROTH:
            raise FailedPrecondition(
                f"git jobs run as nobody, who cannot read {code} on {platform.node()}: run"
                f" `sudo chmod -R o+rX {Path(code).parents[1]}` there"
            )
    root = place.directory / "root"
    place.directory.mkdir(mode=0o700, parents=True)
    _fill_root(root)
    features, python = place.engine.host_features, os.path.realpath(sys.executable)
    host, _ = without_unsupported(_HOST_CONFIG, features.machine)
    apparmor = features.machine.apparmor
    request = ContainerRequest(
        id=place.id,
        config=ContainerConfig(
            cmd=(python, "-I", "-S", "-c", _START),
            env=tuple(f"{name}={text}" for name, text in _variables(server).items() if text),
            working_dir=_SCRATCH,
        ),
        host=host,
        rootfs=str(root),
        cgroup=place.cgroup,
        user=User(uid=NOBODY, gid=NOBODY, home="/nonexistent"),
        hostname="shoal-git",
        mounts=tuple(
            ResolvedMount(source=str(source), target=target, read_only=True, recursive=False)
            for source, target in _mounts(python)
        ),
        cgroup_v2=features.cgroup_v2,
        in_user_namespace=IN_USER_NAMESPACE,
        seccomp=compile_profile(default_profile(), (), platform.machine()),
        apparmor_profile=apparmor.profile_for(host) if apparmor else "",
    )
    return oci_config(request)


def _fill_root(root: Path) -> None:
    """Write the user's entry, which ssh needs, and the CAs that the agent trusts."""
    bundle, trusted = root / _CERTIFICATES[1:], ssl.get_default_verify_paths().cafile
    bundle.parent.mkdir(parents=True)
    with suppress(FileNotFoundError):  # a host without public CAs
        bundle.write_bytes(Path(trusted or _CERTIFICATES).read_bytes())
    bundle.touch()
    (root / "etc/passwd").write_text(f"nobody:x:{NOBODY}:{NOBODY}::/nonexistent:/bin/sh\n")
    for path in (root, *root.rglob("*")):
        path.chmod(0o755)


def _mounts(python: str) -> Iterator[tuple[str | Path, str]]:
    """Yield sources and targets. Of a checkout, only Python packages are among them."""
    for mount in library_mounts(
        python, f"{os.path.realpath(sys.base_prefix)}/lib", *_HOST_PATHS
    ):
        yield mount.source, mount.target
    for package in (shoal, proto):
        yield os.path.realpath(package.__path__[0]), f"/code/{package.__name__}"
    yield Path(msgspec.__file__).resolve().parents[1], "/libraries"


def _variables(server: Server) -> dict[str, str]:
    names = ("http_proxy", "https_proxy", "no_proxy")
    variables = {name: proxy_variable(name, os.environ) for name in names}
    if bypasses_proxy(server.host, server.port, variables["no_proxy"]):  # git has fewer rules
        variables["no_proxy"] = ",".join(filter(None, (server.host, variables["no_proxy"])))
    return variables | {
        "SSL_CERT_FILE": _CERTIFICATES,
        NO_UPLINK: os.environ.get(NO_UPLINK, ""),
    }
