"""Handles agent and manager requests: start and stop processes, keep descriptors.

The desired processes are saved before they are applied, so a start after a power cut finishes
an interrupted change. The agent may send any request, so that `swarm leave --force` works
without the manager. The manager may only control etcd and keep descriptors.
"""

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import assert_never

import msgspec

from shoal.common.host.supervisor_messages import (
    MACHINE_SHUTDOWN_SIGNAL,
    STOP_CONTAINERS_SECONDS,
    DropDescriptor,
    HoldEtcd,
    KeepDescriptor,
    NeedTime,
    NumberedRequest,
    Ready,
    Reply,
    StartEtcd,
    StartManager,
    Status,
    StopEtcd,
    StopManager,
    TakeDescriptors,
)
from shoal.model.shutdowns import MOVE_SECONDS
from shoal.supervisor.child import STOP_SECONDS
from shoal.supervisor.control_channel import ControlChannel
from shoal.supervisor.desired_processes import (
    DesiredProcesses,
    EtcdCommand,
    load_desired_processes,
    reserve_disk_space,
    save_desired_processes,
)
from shoal.supervisor.processes import Processes
from shoal.supervisor.systemd import Systemd

SendReply = Callable[[str], None]
_CHILDREN_SECONDS = 4 * STOP_SECONDS
"""Timeout for stopping all three child processes, with a margin."""
_ProcessChange = StartManager | StopManager | StartEtcd | StopEtcd | HoldEtcd


class RequestHandler:
    """Handles requests, and owns the record of desired processes."""

    def __init__(self, processes: Processes, roles_file: Path, systemd: Systemd) -> None:
        self._processes = processes
        self._systemd = systemd
        self._file = roles_file
        self._desired = load_desired_processes(roles_file)
        reserve_disk_space(roles_file)
        self._shutting_down = False
        self._is_machine_stopping = False

    def start_all(self, *, only_agent: bool) -> None:
        """Start the agent, and etcd and the manager if they are desired.

        With `only_agent`, those two wait until the agent requests the manager.
        """
        if not only_agent:
            self._resume_etcd()
            if self._desired.manager:
                self._processes.manager.start_supervised()
        self._processes.agent.start_supervised()

    def _resume_etcd(self) -> None:
        """Start the desired etcd, unless this supervisor has already started one."""
        if self._desired.etcd is not None and self._processes.etcd_command is None:
            self._processes.etcd_command = self._desired.etcd
            self._processes.etcd_extra_flags = ()
            self._processes.etcd.start_supervised()

    def _hold_etcd(self, reply: SendReply) -> None:
        def stopped() -> None:
            self._processes.etcd_command = None
            reply("")

        self._processes.etcd.stop(stopped)

    def stop_all(self, then: Callable[[], None], *, is_machine_stopping: bool = False) -> None:
        """Stop manager, agent and etcd in order, without changing the desired state.

        If the machine shuts down, the agent goes first: its tasks move, which may need this
        manager, and it stops its containers. Until then requests are served as usual.
        """
        processes = self._processes
        manager, agent, etcd = processes.manager, processes.agent, processes.etcd

        def stop_in_order() -> None:
            self._shutting_down = True
            manager.stop(lambda: agent.stop(lambda: etcd.stop(then)))

        if not is_machine_stopping:
            stop_in_order()
            return
        self._is_machine_stopping = True
        seconds = MOVE_SECONDS + STOP_CONTAINERS_SECONDS
        self._systemd.extend_timeout(seconds + _CHILDREN_SECONDS)
        agent.stop(stop_in_order, MACHINE_SHUTDOWN_SIGNAL, seconds + STOP_SECONDS)

    def answer(
        self, channel: ControlChannel, call: NumberedRequest, descriptors: list[int]
    ) -> None:
        """Handle a request and reply; a stop replies once the process has exited."""

        def reply(error: str) -> None:
            channel.send(self._reply(call.number, error), [])

        if refusal := self._refuse(channel, call, descriptors):
            for descriptor in descriptors:
                os.close(descriptor)
            reply(refusal)
            return
        request = call.request
        match request:
            case StartManager() | StopManager() | StartEtcd() | StopEtcd() | HoldEtcd():
                self._change_processes(request, reply)
            case Status():
                reply("")
            case Ready() | NeedTime():
                self._notify_systemd(request)
                reply("")
            case KeepDescriptor():
                reply(self.keep_descriptor(request, descriptors[0]))
            case DropDescriptor(name):
                self._drop_descriptor(name)
                reply("")
            case TakeDescriptors(after):
                chosen = self._processes.kept_descriptors.list_after(after)
                names = tuple(name for name, _ in chosen)
                channel.send(
                    msgspec.structs.replace(self._reply(call.number, ""), names=names),
                    [descriptor for _, descriptor in chosen],
                )
            case _:
                assert_never(request)

    def _notify_systemd(self, request: Ready | NeedTime) -> None:
        if isinstance(request, Ready):
            self._processes.agent.is_ready = True
            if not self._shutting_down:
                self._systemd.notify_ready()
            return
        self._systemd.extend_timeout(request.seconds + _CHILDREN_SECONDS)
        self._processes.agent.postpone_kill(request.seconds + STOP_SECONDS)

    def keep_descriptor(self, request: KeepDescriptor, descriptor: int) -> str:
        """Take over a descriptor; return an error, or ""."""
        if request.over_restarts:
            self._systemd.store_descriptor(request.name, descriptor)
        return self._processes.kept_descriptors.keep(
            request.name, descriptor, persistent=request.over_restarts
        )

    def _drop_descriptor(self, name: str) -> None:
        if name in self._processes.kept_descriptors.persistent:
            self._systemd.remove_descriptor(name)
        self._processes.kept_descriptors.drop(name)

    def _refuse(
        self, channel: ControlChannel, call: NumberedRequest, descriptors: list[int]
    ) -> str:
        if self._shutting_down and isinstance(call.request, _ProcessChange | NeedTime):
            return "the host process is shutting down"
        if isinstance(call.request, NeedTime) and not self._is_machine_stopping:
            return "the host process is not shutting down"
        keeps = isinstance(call.request, KeepDescriptor)
        if len(descriptors) != int(keeps):
            return f"{type(call.request).__name__} came with {len(descriptors)} descriptors"
        if isinstance(call.request, StartManager | StopManager) and channel.child != "agent":
            return f"the {channel.child} may not start or stop the manager: only the agent may"
        if isinstance(call.request, Ready) and channel.child != "agent":
            return (
                f"the {channel.child} may not report that the host is ready: only the agent may"
            )
        return ""

    def _reply(self, number: int, error: str) -> Reply:
        argv = self._desired.etcd.argv if self._desired.etcd else ()
        return Reply(number=number, error=error, pids=self._processes.pids(), etcd_argv=argv)

    def _change_processes(self, request: _ProcessChange, reply: SendReply) -> None:
        try:
            self._apply_change(request, reply)
        except OSError as error:
            reply(f"the host cannot save its roles: {error}")

    def _apply_change(self, request: _ProcessChange, reply: SendReply) -> None:
        processes = self._processes
        match request:
            case StartManager():
                self._start_manager(reply)
            case StopManager():
                self._save(msgspec.structs.replace(self._desired, manager=False))
                processes.manager.stop(lambda: reply(""))
            case StartEtcd(argv, env, once):
                self._start_etcd(EtcdCommand(argv, env), once, reply)
            case HoldEtcd():
                self._hold_etcd(reply)
            case StopEtcd(purge_state):
                self._save(msgspec.structs.replace(self._desired, etcd=None))
                processes.etcd.stop(
                    lambda: reply(self._delete_etcd_data() if purge_state else "")
                )
            case _:
                assert_never(request)

    def _start_manager(self, reply: SendReply) -> None:
        before = self._desired

        def started(error: str) -> None:
            reply(self._undo(before, error) if error else "")

        self._save(msgspec.structs.replace(before, manager=True))
        self._resume_etcd()
        self._processes.manager.start(started)

    def _start_etcd(self, etcd: EtcdCommand, once: tuple[str, ...], reply: SendReply) -> None:
        processes = self._processes
        changed = etcd != processes.etcd_command or bool(once)
        before = self._desired
        self._save(msgspec.structs.replace(self._desired, etcd=etcd))

        def started(error: str) -> None:
            if error:  # do not keep a command that cannot be executed
                processes.etcd_extra_flags = ()
                error = self._undo(before, error)
            reply(error)

        def begin() -> None:
            processes.etcd_command = etcd
            processes.etcd_extra_flags = once
            processes.etcd.start(started)

        if changed:
            processes.etcd.stop(begin)
        else:
            processes.etcd.start(started)

    def _undo(self, before: DesiredProcesses, error: str) -> str:
        """Restore the record after a failed start, and return the error for the reply."""
        try:
            self._save(before)
        except OSError as failure:
            return f"{error}; and the host cannot save its roles: {failure}"
        return error

    def _save(self, desired: DesiredProcesses) -> None:
        if desired != self._desired:
            save_desired_processes(self._file, desired)
            self._desired = desired

    def _delete_etcd_data(self) -> str:
        try:
            shutil.rmtree(self._processes.etcd_directory)
        except FileNotFoundError:
            return ""
        except OSError as error:
            return f"etcd is stopped, but its directory cannot be deleted: {error}"
        return ""
