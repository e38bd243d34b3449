"""A sandbox of one manager and its workers, whose runtime can be made to hang or die."""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.cluster import build_images
from tests.faults.hosts import Hosts

RUNTIMES = ("runc", "crun")
RUNTIME_HITS = "runtime-hits"
"""A file beside a host's switches, with a line for each call that a switch has affected."""

_UNIFIED = "/sys/fs/cgroup/unified"
_LAUNCHER = """#!/bin/sh
exec >>{records}/"$(hostname).log" 2>&1
PATH={scratch}/$(hostname):$PATH exec {shoal} "$@" --default-runtime {runtime}
"""
# A switch is a file named EFFECT-VERB. A call that hangs goes on later; one that sticks, never.
_RUNTIME = """#!/bin/sh
own={own} call=$*
for verb; do case $verb in create | start | exec | kill | delete) break ;; esac; done
is_on() {{ [ -e "$own/$1-$verb" ] && echo "$1 $verb ${{call##* }}" >>"$own/{hits}"; }}
if is_on hang; then while [ -e "$own/hang-$verb" ]; do sleep 0.3; done; fi
if is_on stick && rm "$own/stick-$verb" 2>/dev/null; then exec sleep 1000000; fi
if is_on die-before; then kill -9 $$; fi
if is_on die-after; then {real} "$@"; kill -9 $$; fi
exec {real} "$@"
"""


class RequestError(AssertionError):
    """A daemon has refused a request, or has not answered."""


def require(
    hosts: Hosts, host: str, path: str, method: str = "GET", body: object = None
) -> Any:
    """Send a request once, and return the body of its response."""
    answer = hosts.request(host, method, path, body)
    if not answer.is_success:
        raise RequestError(f"{method} {path} on {host}: {answer.status} {answer.body}")
    return answer.body


def _hide_unified_hierarchy() -> None:
    """Move this process to a mount namespace without v2 beside v1, which crun refuses."""
    if os.path.ismount(_UNIFIED):
        os.unshare(os.CLONE_NEWNS)
        subprocess.run(["mount", "--make-rprivate", "/sys"], check=True)
        subprocess.run(["umount", _UNIFIED], check=True)
        # What crun writes there must not stay in the machine's directory.
        subprocess.run(["mount", "-t", "tmpfs", "none", _UNIFIED], check=True)


def _write_script(path: Path, template: str, **values: object) -> None:
    quoted = {name: shlex.quote(str(value)) for name, value in values.items()}
    path.parent.mkdir(exist_ok=True)
    path.write_text(template.format(**quoted))
    path.chmod(0o755)


@contextmanager
def error_hosts(records: Path, runtime: str, workers: int) -> Iterator[Hosts]:
    """Start the sandbox. For crun, the caller must have no other threads."""
    real = shutil.which(runtime)
    assert real, f"{runtime} is not installed; run ./scripts/install --tests"
    build_images()
    if runtime == "crun":
        _hide_unified_hierarchy()
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shoal-faults-")))
        hosts = Hosts(scratch, records, stack)
        shoal = Path(sys.executable).with_name("shoal")
        paths = {"records": records, "scratch": scratch, "shoal": shoal}
        _write_script(scratch / "shoal", _LAUNCHER, runtime=runtime, **paths)
        for host in ("m1", *(f"w{number + 1}" for number in range(workers))):
            own = scratch / host
            _write_script(own / runtime, _RUNTIME, own=own, real=real, hits=RUNTIME_HITS)
        stack.callback(hosts.sandbox, "down")
        hosts.up(1, workers)
        hosts.load("busybox-latest")
        for host in hosts.hosts:
            assert require(hosts, host, "/info")["DefaultRuntime"] == runtime
        yield hosts
