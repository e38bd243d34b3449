"""Compiles a container's seccomp filter into the format that runc takes. Pure.

The default profile, `../seccomp.json`, derives from Debian's golang-github-containers-common
(Apache-2.0), and was changed to allow the same calls as Docker's default. Calls that create or
enter namespaces and mounts need CAP_SYS_ADMIN (`clone` is allowed without namespace flags, and
`clone3` returns ENOSYS so that libc falls back to `clone`). Socket families are listed without
AF_ALG (38) and AF_VSOCK (40); a rule "greater than 40" would let them through with a high bit
set, which the kernel ignores. Other calls return EPERM, or ENOSYS if they are newer than the
profile (`seccomp_bpf`).

runc's format has no `archMap`, `includes` or `excludes`, and runc silently ignores them. So
runc must only get what `compile_profile` returns. Called by the engine, which also caches the
result.

runc compiles the filter at every start, and each architecture costs as much as the native
one. On amd64, the two for 32-bit programs add about 40% to the CPU time of `runc run`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from shoal.model.errors import InvalidArgument

# `platform.machine()` -> (name in rules, name in runc's format)
MACHINES = {
    "x86_64": ("amd64", "SCMP_ARCH_X86_64"),
    "aarch64": ("arm64", "SCMP_ARCH_AARCH64"),
    "s390x": ("s390x", "SCMP_ARCH_S390X"),
    "ppc64le": ("ppc64le", "SCMP_ARCH_PPC64LE"),
    "riscv64": ("riscv64", "SCMP_ARCH_RISCV64"),
}


class Conditions(msgspec.Struct, frozen=True):
    """When a rule applies: with all of these capabilities, on one of these architectures."""

    caps: tuple[str, ...] = ()
    arches: tuple[str, ...] = ()


class Rule(msgspec.Struct, frozen=True, rename="camel"):
    """One rule of a profile in Docker's format."""

    action: str
    names: tuple[str, ...] = ()
    name: str = ""
    args: tuple[dict[str, Any], ...] | None = None
    errno_ret: int | None = None
    includes: Conditions | None = None
    excludes: Conditions | None = None


class ArchMap(msgspec.Struct, frozen=True, rename="camel"):
    """A CPU architecture and its compatible sub-architectures."""

    architecture: str
    sub_architectures: tuple[str, ...] | None = None


class Profile(msgspec.Struct, frozen=True, rename="camel"):
    """A profile in Docker's format, as `--security-opt seccomp=FILE` takes it."""

    default_action: str
    default_errno_ret: int | None = None
    arch_map: tuple[ArchMap, ...] | None = None
    architectures: tuple[str, ...] | None = None
    syscalls: tuple[Rule, ...] | None = None
    flags: tuple[str, ...] | None = None


def default_profile() -> Profile:
    """Return the default profile, which is part of this package."""
    # COMPAT(peer 0.8): Its agent reads this path, also after pip or git has replaced its files.
    text = Path(__file__).parent.with_name("seccomp.json").read_bytes()
    return msgspec.json.decode(text, type=Profile)


def parse_profile(text: str) -> Profile:
    """Parse a profile that a user provided."""
    try:
        return msgspec.json.decode(text, type=Profile)
    except msgspec.DecodeError as error:
        raise InvalidArgument(
            f"decoding seccomp profile failed: {error}", field="HostConfig.SecurityOpt"
        ) from error


def compile_profile(
    profile: Profile, capabilities: Sequence[str], machine: str
) -> dict[str, Any]:
    """Return the filter for these capabilities on this machine (`platform.machine()`)."""
    arch, native = MACHINES.get(machine, (machine, ""))
    rules = [
        _runc_rule(rule)
        for rule in profile.syscalls or ()
        if _applies(rule, frozenset(capabilities), arch)
    ]
    result: dict[str, Any] = {"defaultAction": profile.default_action, "syscalls": rules}
    architectures = _architectures(profile, native)
    if architectures:
        result["architectures"] = architectures
    if profile.default_errno_ret is not None:
        result["defaultErrnoRet"] = profile.default_errno_ret
    if profile.flags:
        result["flags"] = list(profile.flags)
    return result


def _applies(rule: Rule, capabilities: frozenset[str], arch: str) -> bool:
    includes = rule.includes or Conditions()
    excludes = rule.excludes or Conditions()
    if includes.arches and arch not in includes.arches:
        return False
    if not capabilities.issuperset(includes.caps):
        return False
    return arch not in excludes.arches and capabilities.isdisjoint(excludes.caps)


def _runc_rule(rule: Rule) -> dict[str, Any]:
    names = [*rule.names, *([rule.name] if rule.name else [])]
    runc_rule: dict[str, Any] = {"names": names, "action": rule.action}
    if rule.args:
        runc_rule["args"] = list(rule.args)
    if rule.errno_ret is not None:
        runc_rule["errnoRet"] = rule.errno_ret
    return runc_rule


def _architectures(profile: Profile, native: str) -> list[str]:
    if profile.architectures:
        return list(profile.architectures)
    for entry in profile.arch_map or ():
        if entry.architecture == native:
            return [native, *(entry.sub_architectures or ())]
    return [native] if native else []
