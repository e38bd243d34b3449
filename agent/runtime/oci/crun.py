"""The crun implementation of `OciProgram`.

To start a container, crun's init waits for a byte in `exec.fifo`, and closes the fifo just
before the exec. Writing that byte here saves a `crun start` process.
"""

import asyncio
import base64
import os
import re
import select
from collections.abc import Mapping
from typing import Any, ClassVar, override

import structlog

from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.spec.seccomp_bpf import compile_bpf
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.aio.waiting import wait_until_readable
from shoal.common.host import oci_runtimes

_log = structlog.get_logger(__name__)

_BPF_ANNOTATION = "run.oci.seccomp_bpf_data"
_NOT_FOUND = re.compile(r"executable file `(.*)` not found")
_NOT_EXECUTABLE = re.compile(
    r"open executable: (?:Permission denied|Operation not permitted)"  # crun 1.8
    r"|the path `.*` (?:exists but it is not executable|is not a regular file)"
)
_NO_CONTAINER = re.compile(r"error opening file `[^`]*/status`: No such file or directory")


class Crun(OciProgram):
    """crun: faster than runc, but used only on pure cgroup v2 hosts."""

    name: ClassVar[str] = oci_runtimes.CRUN
    init: ClassVar[str] = "crun"

    @override
    async def start(self, container: str, released: asyncio.Event) -> None:
        fifo = self._fifo(container)
        try:
            # Never blocks: the init opened the other end before `crun create` returned.
            fd = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            await self._command("start", container)
            return
        try:
            # Write immediately: if the fifo is closed without a byte, the init polls it
            # forever.
            os.write(fd, b"\0")
            released.set()
            fifo.unlink(missing_ok=True)  # without the fifo, `crun state` reports "running"
            await _wait_until_closed(fd)
        except BrokenPipeError as error:
            raise RuntimeFailure(
                f"container {container} exited before it could start"
            ) from error
        finally:
            os.close(fd)

    @override
    def container_config(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Add the compiled seccomp filter, which crun also applies to each exec."""
        seccomp = config.get("linux", {}).get("seccomp")
        try:
            program = compile_bpf(seccomp) if seccomp else None
        except (OSError, ValueError) as error:
            # crun reports an invalid profile, and a static crun has its own libseccomp.
            _log.warning("leaving the seccomp filter to crun", reason=str(error))
            return config
        if program is None:
            return config
        annotation = {_BPF_ANNOTATION: base64.b64encode(program).decode()}
        return {**config, "annotations": annotation | config.get("annotations", {})}

    @override
    def reason(self, output: str, action: str, process: Mapping[str, Any]) -> str:
        """Return the last output line, in runc's wording. Earlier lines may be warnings."""
        text = output.strip().splitlines()[-1].strip() if output.strip() else ""
        if _NO_CONTAINER.search(text):
            return "container does not exist"
        command = str(next(iter(process.get("args", ())), ""))
        if _NOT_EXECUTABLE.search(text):
            why = f'exec: "{command}": permission denied'
        elif found := _NOT_FOUND.search(text):
            command = found.group(1)
            absent = f"stat {command}: no such file or directory"
            why = (
                f'exec: "{command}": '
                f"{absent if '/' in command else 'executable file not found in $PATH'}"
            )
        else:
            return text
        failed = "crun create failed" if action == "create" else "exec failed"
        return f"{failed}: unable to start container process: {why}"


async def _wait_until_closed(fd: int) -> None:
    """Wait until no process has the reading end of this pipe open."""
    with select.epoll() as watch:
        watch.register(fd, 0)  # epoll always reports errors; no other event is needed
        await wait_until_readable(watch.fileno())
