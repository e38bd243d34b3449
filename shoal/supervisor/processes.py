"""The supervisor's three child processes (agent, manager, etcd), and how each is started.

`shoal.supervisor.child` handles restarts; `shoal.supervisor.request_handler` decides which
processes run.
"""

import importlib
import os
import socket
from collections.abc import Callable
from pathlib import Path

import msgspec

from shoal.common.aio.pulse import Pulse
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.supervisor_messages import Pids
from shoal.common.linux.process_memory import StartupMemory
from shoal.supervisor.child import Child
from shoal.supervisor.control_channel import ControlChannel, KeptDescriptors
from shoal.supervisor.crash_record import CrashRecord
from shoal.supervisor.desired_processes import EtcdCommand
from shoal.supervisor.error_responder import ErrorResponder
from shoal.supervisor.interim_dns import InterimDns
from shoal.supervisor.last_error import LastError
from shoal.supervisor.shared_modules import SHARED_MODULES
from shoal.supervisor.spawn import execute, fork_program
from shoal.supervisor.upgrade_detection import LoadedModules, import_error


class Programs(msgspec.Struct, frozen=True):
    """Module names of agent and manager; each has `main(config, control_fd) -> int | None`.

    Attributes:
        shared: modules that are imported before the fork.
    """

    agent: str = "agent.__main__"
    manager: str = "manager.__main__"
    shared: tuple[str, ...] = SHARED_MODULES


class Processes:
    """Agent, manager and etcd as children, and the control channels to agent and manager.

    Args:
        locks: descriptors that stay open in every child (see
            `shoal.supervisor.directory_lock`).
        private_descriptors: descriptors that no child may have.

    Attributes:
        outdated: an upgrade replaced the programs. No more children start, and the supervisor
            must re-exec itself.
    """

    def __init__(
        self,
        config: HostConfig,
        programs: Programs,
        *,
        locks: tuple[int, ...],
        private_descriptors: tuple[int, ...],
    ) -> None:
        self.kept_descriptors = KeptDescriptors()
        self.error_responder = ErrorResponder()
        self.interim_dns = InterimDns(Path(config.run), self.kept_descriptors)
        self.outdated = False
        self.channels: dict[str, ControlChannel] = {}
        self.etcd_command: EtcdCommand | None = None
        self.etcd_extra_flags: tuple[str, ...] = ()
        self._config = config
        self._loaded_modules = LoadedModules()
        # Not the shared modules: another version may have moved them.
        self._modules = (programs.agent, programs.manager)
        self._locks = locks
        self._private_descriptors = private_descriptors
        self.agent: Child = self._child("agent", lambda: self._fork(self.agent, programs.agent))
        self.manager: Child = self._child(
            "manager", lambda: self._fork(self.manager, programs.manager)
        )
        self.etcd: Child = self._child("etcd", self._execute_etcd)

    def _child(self, name: str, spawn: Callable[[], int]) -> Child:
        crashes = CrashRecord(name, HostProblems(self._config.run))
        is_etcd = name == "etcd"
        pulse = None if is_etcd else Pulse()
        # etcd exits once its member is removed, as in a demotion; the manager exits to rejoin.
        may_exit = name != "agent"
        return Child(name, spawn, crashes, LastError(is_log=is_etcd), pulse, may_exit=may_exit)

    @property
    def children(self) -> tuple[Child, ...]:
        return (self.agent, self.manager, self.etcd)

    @property
    def etcd_directory(self) -> Path:
        """Working directory of etcd, with its data and its client socket."""
        return Path(self._config.state) / "etcd"

    def pids(self) -> Pids:
        return Pids(os.getpid(), self.agent.pid, self.manager.pid, self.etcd.pid)

    def _check_not_upgraded(self) -> None:
        """Raise OSError if an upgrade has replaced the program files on disk."""
        if not self._loaded_modules.is_replaced():
            return
        if missing := import_error(self._modules):
            raise OSError(f"the programs on disk are being replaced: {missing}")
        self.outdated = True
        raise OSError(
            "the programs on disk were upgraded and the host process is restarting: try"
            " again in a moment"
        )

    def _fork(self, child: Child, module: str) -> int:
        self._check_not_upgraded()
        name = child.name
        if (old := self.channels.pop(name, None)) is not None:
            old.close()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)

        def run() -> int | None:
            self._close_inherited(child)
            if child.pulse is not None:
                child.pulse.adopt()
            program = importlib.import_module(module)
            StartupMemory().release()
            result: int | None = program.main(self._config, theirs.detach())
            return result

        with theirs:
            self.channels[name] = ControlChannel(name, ours)
            return fork_program(f"shoal-{name}", run, child.last_error.writer)

    def _close_inherited(self, forked: Child) -> None:
        """Close descriptors in a forked child that only the supervisor may have."""
        for channel in self.channels.values():
            channel.close()
        self.error_responder.close()
        if self.interim_dns.connection is not None:
            self.interim_dns.connection.close()
        for descriptor in (
            *(child.last_error.reader for child in self.children),
            *(child.last_error.writer for child in self.children if child is not forked),
            *self._private_descriptors,
            *self.kept_descriptors.descriptors(),
        ):
            os.close(descriptor)

    def _execute_etcd(self) -> int:
        if self.etcd_command is None:
            raise FileNotFoundError("no command line was given for etcd")
        directory = self.etcd_directory
        directory.mkdir(mode=0o700, exist_ok=True)
        directory.chmod(0o700)
        # A killed etcd leaves its socket file, which would block the next one. The state
        # directory lock ensures that no other etcd is using it.
        for path in directory.iterdir():
            if path.is_socket():
                path.unlink()
        argv = (*self.etcd_command.argv, *self.etcd_extra_flags)
        log = self.etcd.last_error.writer
        pid = execute("etcd", argv, self.etcd_command.env, directory, self._locks, log)
        self.etcd_extra_flags = ()
        return pid
