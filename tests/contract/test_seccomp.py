"""The seccomp filter gives the same results under runc and crun as Docker's."""

import platform
import socket
from collections.abc import Awaitable, Callable
from errno import EFAULT, ENOSYS, EPERM
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.runtime.oci.runtime import OciRuntime
from agent.runtime.oci.spec.seccomp import Profile, compile_profile, default_profile
from shoal.model.services.linux import DEFAULT_CAPABILITIES
from tests.contract.busybox import make_bundle, make_request
from tests.contract.oci_programs import program
from tests.contract.test_runtime import parent, rootfs, run, runtime
from tests.system_calls import system_call_program
from tests.tools import UNSUPPORTED

__all__ = ["parent", "program", "rootfs", "runtime"]

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        platform.machine() != "x86_64", reason=f"{UNSUPPORTED}: the programs are x86 code"
    ),
    pytest.mark.timeout(60),
]

_SOCKET, _CLONE, _KEYCTL, _IO_URING_SETUP, _CLONE3, _FCHMODAT2 = 41, 56, 250, 425, 435, 452
_MSEAL, _NOT_ASSIGNED = 462, 1000
_GETPID_32, _KEYCTL_32 = 20, 288

Errors = Callable[[Profile, dict[str, bytes]], Awaitable[dict[str, int]]]


@pytest.fixture
def errors(runtime: OciRuntime, rootfs: Path, parent: str, tmp_path: Path) -> Errors:
    """Run programs in one container with a profile; return their exit codes by name."""

    async def run_programs(profile: Profile, programs: dict[str, bytes]) -> dict[str, int]:
        for name, content in programs.items():
            (rootfs / name).write_bytes(content)
            (rootfs / name).chmod(0o755)
        script = f"for name in {' '.join(programs)}; do /$name; echo $?; done"
        request = replace(
            make_request(rootfs, parent, "sh", "-c", script),
            seccomp=compile_profile(profile, DEFAULT_CAPABILITIES, platform.machine()),
        )
        code, out, err = await run(runtime, make_bundle(request, tmp_path / "containers"))
        assert (code, err) == (0, "")
        return dict(zip(programs, map(int, out.split()), strict=True))

    return run_programs


async def test_default_seccomp_profile_matches_docker(errors: Errors) -> None:
    found = await errors(
        default_profile(),
        {
            "fchmodat2": system_call_program(_FCHMODAT2),
            "mseal": system_call_program(_MSEAL),
            "unassigned": system_call_program(_NOT_ASSIGNED),
            "clone3": system_call_program(_CLONE3),
            "keyctl": system_call_program(_KEYCTL),
            "io_uring": system_call_program(_IO_URING_SETUP),
            "user_namespace": system_call_program(_CLONE, 0x1000_0000),
            "inet": system_call_program(_SOCKET, socket.AF_INET, socket.SOCK_STREAM),
            "alg": system_call_program(_SOCKET, socket.AF_ALG, socket.SOCK_SEQPACKET),
            "vsock": system_call_program(_SOCKET, socket.AF_VSOCK, socket.SOCK_STREAM),
        },
    )
    # ENOSYS: the kernel or libseccomp is older than the call.
    assert found.pop("fchmodat2") in (EFAULT, ENOSYS)
    assert found.pop("mseal") in (0, ENOSYS)
    assert found == {
        "inet": 0,
        **dict.fromkeys(("unassigned", "clone3"), ENOSYS),
        **dict.fromkeys(("keyctl", "io_uring", "user_namespace", "alg", "vsock"), EPERM),
    }


async def test_seccomp_filters_static_32_bit_programs(errors: Errors) -> None:
    calls = {"getpid": _GETPID_32, "keyctl": _KEYCTL_32, "unassigned": _NOT_ASSIGNED}
    programs = {name: system_call_program(number, bits=32) for name, number in calls.items()}
    found = await errors(default_profile(), programs)
    assert found == {"getpid": 0, "keyctl": EPERM, "unassigned": ENOSYS}


async def test_old_custom_seccomp_profile_returns_enosys_for_newer_calls(
    errors: Errors,
) -> None:
    profile = default_profile()
    newer = ("fchmodat2", "cachestat", "map_shadow_stack", "mseal", "uretprobe")
    patterns = ("futex_wa", "futex_requeue", "xattrat", "statmount", "listmount", *newer)
    rules = tuple(
        replace(rule, names=tuple(n for n in rule.names if not any(p in n for p in patterns)))
        for rule in profile.syscalls or ()
    )
    calls = {"fchmodat2": _FCHMODAT2, "keyctl": _KEYCTL}
    programs = {name: system_call_program(number) for name, number in calls.items()}
    found = await errors(replace(profile, syscalls=rules), programs)
    assert found == {"fchmodat2": ENOSYS, "keyctl": EPERM}
