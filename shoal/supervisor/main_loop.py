"""The supervisor's main loop: a single thread without asyncio, so that it can fork at any time.

It waits for child exits (pidfds), requests (control channels), signals, and the next deadline
to start or kill a child.
"""

import os
import select
import signal
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.cluster.admitted_machine import needs_admission
from shoal.common.engine_http.server import bind_unix
from shoal.common.host.config import HostConfig
from shoal.common.host.daemon_problems import crash_message
from shoal.common.host.kept_sockets import LISTENING, kept_name, socket_group
from shoal.common.host.supervisor_messages import STOP_CONTAINERS_FILE, KeepDescriptor, Pids
from shoal.common.host.upgrade_problem import report_upgrade_failure
from shoal.model import state_records
from shoal.supervisor.address_watch import AddressWatch
from shoal.supervisor.desired_processes import save_pids
from shoal.supervisor.processes import Processes, Programs
from shoal.supervisor.request_handler import RequestHandler
from shoal.supervisor.systemd import Systemd

_log = structlog.get_logger("shoal.supervisor")

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Supervisor:
    """Runs the child processes of a host until a signal stops it, then stops them in order."""

    def __init__(
        self,
        config: HostConfig,
        programs: Programs,
        locks: tuple[int, ...],
        systemd: Systemd,
    ) -> None:
        self._signal_reader, self._signal_writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self._address_watch = AddressWatch(config)
        self._needs_admission = needs_admission(config)
        self._processes = Processes(
            config,
            programs,
            locks=locks,
            private_descriptors=(self._signal_reader, self._signal_writer),
        )
        self._processes.kept_descriptors.restore(systemd.passed)
        roles = Path(config.state) / state_records.ROLES
        self._request_handler = RequestHandler(self._processes, roles, systemd)
        report_upgrade_failure(config.run)
        self._systemd = systemd
        self._api_socket = Path(config.run) / "docker.sock"
        self._pids_file = Path(config.run) / "pids.json"
        self._stop_containers_file = Path(config.run) / STOP_CONTAINERS_FILE
        self._written_pids: Pids | None = None
        self._got_stop_signal = False
        self._stopping = False
        self._stopped = False

    @property
    def persistent_descriptors(self) -> dict[str, int]:
        """The agent's descriptors that survive a supervisor restart, by name."""
        return self._processes.kept_descriptors.persistent_descriptors()

    def run(self) -> bool:
        """Run until all children exit; return False after a signal, True to re-exec."""
        for number in _STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        signal.set_wakeup_fd(self._signal_writer, warn_on_full_buffer=False)
        self._hold_for_mesh()
        self._request_handler.start_all(only_agent=self._needs_admission)
        while not self._stopped:
            self._write_pids()
            self._step()
        self._pids_file.unlink(missing_ok=True)
        _log.info("supervisor stopped")
        return not self._got_stop_signal

    def _step(self) -> None:
        ready = self._wait()
        if self._signal_reader in ready:
            self._handle_signals()
        self._processes.error_responder.serve(ready)
        self._handle_children(ready)
        for name in tuple(self._processes.channels):
            channel = self._processes.channels[name]
            if channel.open and channel.socket.fileno() in ready:
                self._read_channel(name)
        for child in self._processes.children:
            child.tick()
        if self._processes.outdated and not self._stopping:
            _log.warning("programs were upgraded, restarting the supervisor")
            self._stop_children()
        if self._address_watch.tick() and not self._stopping:
            self._stop_children()  # all restart with the new address
        self._hold_for_mesh()
        self._answer_for_agent()

    def _handle_children(self, ready: set[int]) -> None:
        for child in self._processes.children:
            if child.last_error.reader in ready:
                child.last_error.read()
            if child.pid is not None and child.pidfd in ready:
                self._read_channel(child.name)
                child.handle_exit()
                if child is self._processes.agent and child.crashes.problem is not None:
                    self._open_api_socket()

    def _answer_for_agent(self) -> None:
        """Give API clients the cause while the agent keeps crashing."""
        agent, responder = self._processes.agent, self._processes.error_responder
        problem = agent.crashes.problem
        if problem is None or agent.is_ready or not agent.fails_to_serve:
            responder.stop_accepting()
            return
        kept = self.persistent_descriptors
        listeners = [kept[name] for name in kept if name.startswith(LISTENING)]
        responder.respond_on(listeners, crash_message(problem))

    def _open_api_socket(self) -> None:
        """Listen on the API's socket if no agent has got that far; the next takes it over."""
        if kept_name(self._api_socket) in self.persistent_descriptors:
            return
        try:
            bound = bind_unix(self._api_socket, group=socket_group("shoal"))
            bound.listen()
        except OSError as error:
            _log.warning("cannot listen for API clients", reason=str(error))
            return
        request = KeepDescriptor(kept_name(self._api_socket), over_restarts=True)
        self._request_handler.keep_descriptor(request, bound.detach())

    def _hold_for_mesh(self) -> None:
        """Start etcd and the manager only after the agent has set up the mesh's guards."""
        for child in (self._processes.etcd, self._processes.manager):
            child.hold(is_held=self._address_watch.is_waiting_for_mesh)

    def _wait(self) -> set[int]:
        """Return the descriptors that are ready; none if a deadline came first."""
        poll = select.poll()
        poll.register(self._signal_reader, select.POLLIN)
        responder = self._processes.error_responder
        for descriptor in responder.descriptors:
            poll.register(descriptor, select.POLLIN)
        for child in self._processes.children:
            poll.register(child.last_error.reader, select.POLLIN)
            if child.pid is not None:
                poll.register(child.pidfd, select.POLLIN)
        for channel in self._processes.channels.values():
            if channel.open:
                poll.register(channel.socket, select.POLLIN)
        due = (
            self._address_watch.deadline,
            responder.deadline,
            *(c.deadline for c in self._processes.children),
        )
        deadlines = [deadline for deadline in due if deadline is not None]
        timeout = None
        if deadlines:
            timeout = max(0.0, min(deadlines) - monotonic()) * 1000 + 1
        return {descriptor for descriptor, _ in poll.poll(timeout)}

    def _handle_signals(self) -> None:
        numbers = set(os.read(self._signal_reader, 256))
        if self._got_stop_signal or not numbers & set(_STOP_SIGNALS):
            return
        self._got_stop_signal = True
        _log.info(
            "supervisor stopping", signals=[signal.Signals(n).name for n in sorted(numbers)]
        )
        if not self._stopping:
            for_good = (
                self._stop_containers_file.exists() or self._systemd.is_machine_stopping()
            )
            self._stop_children(is_machine_stopping=for_good)

    def _stop_children(self, *, is_machine_stopping: bool = False) -> None:
        self._stopping = True
        self._request_handler.stop_all(
            self._on_all_stopped, is_machine_stopping=is_machine_stopping
        )

    def _on_all_stopped(self) -> None:
        self._stopped = True

    def _read_channel(self, name: str) -> None:
        """Handle all pending requests on a channel, even if the child has exited."""
        channel = self._processes.channels.get(name)
        while channel is not None and channel.open:
            received = channel.receive()
            if received is None:
                return
            self._request_handler.answer(channel, *received)

    def _write_pids(self) -> None:
        pids = self._processes.pids()
        if pids != self._written_pids:
            save_pids(self._pids_file, pids)
            self._written_pids = pids
