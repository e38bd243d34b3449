"""Loads the default AppArmor profile, and chooses the profile of a container.

Without its own profile, a program in a container gets the host's profile for the same path,
such as that of `/usr/sbin/mysqld`. The default profile denies the same as Docker's. It is not a
file in /etc/apparmor.d: the agent loads it at startup, and again if it was unloaded.
"""

from pathlib import Path

import msgspec

from agent.runtime.oci.spec.security import security
from shoal.common.linux.programs import run_program
from shoal.model.container import HostConfig
from shoal.model.errors import FailedPrecondition

DEFAULT_PROFILE = "shoal-default"
UNCONFINED = "unconfined"

_DOCKER_PROFILE = "docker-default"
_LOAD_SECONDS = 60

# COMPAT(stored 0.3): In containers that Shoal 0.3 started, this profile may be stacked on
# crun's (`//&`).
_PROFILE = """
profile NAME flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  unix,
  dbus,
  umount,
  signal (receive),
  signal (send) peer={NAME,*//&NAME,NAME//&*},
  ptrace (readby,tracedby),
  ptrace (read,trace) peer={NAME,*//&NAME,NAME//&*},

  deny mount,
  deny network alg,

  # In /proc, only the directories of processes and sys/kernel/shm* are writable.
  deny /proc/* w,
  deny /proc/[^0-9s]*/** w,
  deny /proc/s[^y]*/** w,
  deny /proc/sysvipc/** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/kernel/{[^s],s[^h],sh[^m]}** w,
  deny /proc/{kcore,sysrq-trigger} rwklx,

  # In /sys, only fs/cgroup is writable.
  deny /sys/{[^f],f[^s]}*/** wklx,
  deny /sys/fs/{[^c],c[^g]}*/** wklx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwklx,
}
""".replace("NAME", DEFAULT_PROFILE)


class AppArmor(msgspec.Struct, frozen=True, kw_only=True):
    """AppArmor on a host whose kernel has it enabled.

    Attributes:
        problem: why the default profile could not be loaded; containers then run without it.
        profiles: the kernel's list of loaded profiles.
    """

    problem: str = ""
    profiles: Path = Path("/sys/kernel/security/apparmor/profiles")

    def profile_for(self, host: HostConfig) -> str:
        """Return the name of a container's profile, and ensure it is loaded. Blocking.

        Raises:
            FailedPrecondition: the profile is not loaded.
        """
        requested = security(host.security_opt).apparmor
        if requested == UNCONFINED or (host.privileged and not requested):
            return UNCONFINED
        if self.problem and not requested:
            return UNCONFINED
        if self._is_loaded(requested or DEFAULT_PROFILE):
            return requested or DEFAULT_PROFILE
        if requested not in ("", DEFAULT_PROFILE, _DOCKER_PROFILE):
            raise FailedPrecondition(
                f"AppArmor profile {requested!r} is not loaded on this host: load it with"
                " `apparmor_parser -r FILE`"
            )
        if not self._is_loaded(DEFAULT_PROFILE) and (
            problem := self.problem or _load_default_profile()
        ):
            raise FailedPrecondition(problem)
        return DEFAULT_PROFILE

    def _is_loaded(self, name: str) -> bool:
        try:
            lines = self.profiles.read_text(errors="replace").splitlines()
        except OSError as error:
            raise FailedPrecondition(f"cannot list the AppArmor profiles: {error}") from error
        return any(line.rpartition(" (")[0] == name for line in lines)


def is_apparmor_enabled() -> bool:
    enabled = Path("/sys/module/apparmor/parameters/enabled")
    return enabled.exists() and enabled.read_text().strip() == "Y"


def set_up_apparmor() -> AppArmor | None:
    """Load the default profile; return None if the kernel does not use AppArmor. Blocking."""
    if not is_apparmor_enabled():
        return None
    if not AppArmor().profiles.exists():
        return AppArmor(problem="securityfs is not mounted at /sys/kernel/security")
    return AppArmor(problem=_load_default_profile())


def _load_default_profile() -> str:
    """Load or replace the default profile; return the reason if that fails."""
    # Later ABIs also deny user namespaces and message queues, unless a rule names them.
    abi = "abi <abi/3.0>," if Path("/etc/apparmor.d/abi/3.0").exists() else ""
    command = ("apparmor_parser", "--replace", "--skip-cache")
    result = run_program(command, abi + _PROFILE, seconds=_LOAD_SECONDS)
    if result.status == 0:
        return ""
    advice = ": install the package apparmor and restart Shoal" if result.status == 127 else ""
    return f"cannot load the AppArmor profile {DEFAULT_PROFILE}: {result.output}{advice}"
