"""Whether this process may create mount and network namespaces.

`scripts/preflight` makes the same checks before Python is installed.
"""

import os
import shutil
import sys
from pathlib import Path

from shoal.common.linux.programs import run_program

_CAPABILITIES = {"CAP_SYS_ADMIN": 21, "CAP_NET_ADMIN": 12}
_ADVICE = "start the container with `docker run --privileged`, or use a virtual machine"
_SUBJECT = "creating mount and network namespaces"


def missing_privileges() -> str | None:
    """Return a sentence on what is missing and how to get it, or None. Blocking."""
    if sys.platform != "linux":
        return f"{_SUBJECT} needs Linux; use a virtual machine"
    if os.geteuid() != 0:
        return f"{_SUBJECT} needs root; run the command with sudo"
    if missing := _missing_capabilities():
        return f"{_SUBJECT} needs {' and '.join(missing)}, which root lacks here; {_ADVICE}"
    if refusal := _namespace_refusal():
        return f"{_SUBJECT} was refused, probably by seccomp or AppArmor ({refusal}); {_ADVICE}"
    return None


def _missing_capabilities() -> list[str]:
    status = Path("/proc/self/status").read_bytes()
    effective = int(status.partition(b"\nCapEff:")[2].split()[0], 16)
    return [name for name, bit in _CAPABILITIES.items() if not effective & (1 << bit)]


def _namespace_refusal() -> str | None:
    """Try the namespaces in a child. It also calls mount(2), which Docker's AppArmor denies."""
    if shutil.which("unshare") is None:
        return None
    result = run_program(["unshare", "--mount", "--net", "true"], seconds=60)
    if result.status == 0:
        return None
    return result.output or f"unshare exited with {result.status}"
