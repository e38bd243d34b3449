"""Lets a host's agent ask for a reboot of that host, while no `shoal sandbox` command runs.

A shell outside of the host waits for a line on a FIFO in the host's run directory, and then
becomes `shoal sandbox reboot`. The line's text is ignored. Called by `boot` and `lifecycle`.
"""

import os
import subprocess
import sys

from shoal.cli.sandbox import cgroups, processes
from shoal.cli.sandbox.plan import HostPlan, SandboxPlan
from shoal.common.host.boots import SANDBOX_RESET_FILE

_WAIT_THEN_RUN = 'read -r _ && exec "$@"'


def install(plan: SandboxPlan, host: HostPlan) -> None:
    """Start the shell for this boot of the host."""
    fifo = host.run / SANDBOX_RESET_FILE
    fifo.unlink(missing_ok=True)
    os.mkfifo(fifo, 0o600)
    reboot = (sys.executable, "-P", "-m", "shoal.cli", "sandbox", "reboot", host.name)
    host.log.touch(0o640)
    with fifo.open("r+b", buffering=0) as requests, host.log.open("ab") as log:
        shell = subprocess.Popen(
            ("/bin/sh", "-c", _WAIT_THEN_RUN, "sh", *reboot, *_naming(plan)),
            stdin=requests,
            stdout=log,
            stderr=log,
            cwd="/",
            start_new_session=True,
        )
    cgroups.join(host.reset_cgroup, shell.pid)
    shell.returncode = 0  # it outlives this process, so nobody waits for it here


def _naming(plan: SandboxPlan) -> tuple[str, ...]:
    return "--name", plan.name, "--dir", str(plan.base)


def remove(host: HostPlan) -> None:
    """End the shell, or the reboot that it has begun, unless that is this process."""

    def others() -> set[int]:
        members = cgroups.members(host.reset_cgroup) - {os.getpid()}
        return set(filter(processes.is_alive, members))

    processes.kill_until_none(others, f"the reset button of {host.name}")
    if os.getpid() not in cgroups.members(host.reset_cgroup):
        cgroups.remove_when_empty(host.reset_cgroup)
