"""The supervisor's main loop: a single thread without asyncio, so that it can fork at any time.

It waits for signals (SIGCHLD too, which unlike a pidfd cannot fail to open), requests (control
channels), and the next deadline to start, check or kill a child. No error of the host ends it.
"""

import os
import select
import signal
import time
from functools import partial
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.cluster.admitted_machine import needs_admission
from shoal.common.engine_http.server import bind_unix
from shoal.common.host.config import HostConfig
from shoal.common.host.kept_sockets import LISTENING, kept_name, socket_group
from shoal.common.host.service.upgrade_problem import report_upgrade_failure
from shoal.common.host.supervisor_messages import STOP_CONTAINERS_FILE, KeepDescriptor, Pids
from shoal.model.api.host_problems import crash_message
from shoal.model.nodes import state_records
from shoal.supervisor.address_watch import AddressWatch
from shoal.supervisor.child import Child
from shoal.supervisor.desired_processes import save_pids
from shoal.supervisor.host_errors import RETRY_SECONDS, Steps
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
        self._processes.interim_dns.take_over()
        roles = Path(config.state) / state_records.ROLES
        self._request_handler = RequestHandler(self._processes, roles, systemd)
        report_upgrade_failure(config.run)
        self._systemd = systemd
        self._api_socket = Path(config.run) / "docker.sock"
        self._pids_file = Path(config.run) / "pids.json"
        self._stop_containers_file = Path(config.run) / STOP_CONTAINERS_FILE
        self._written_pids: Pids | None = None
        self._steps = Steps()
        self._ready: set[int] = set()
        self._stop_signals: set[int] = set()
        self._stopping = False
        self._is_machine_stopping = False
        self._stopped = False

    @property
    def persistent_descriptors(self) -> dict[str, int]:
        """The agent's descriptors that survive a supervisor restart, by name."""
        return self._processes.kept_descriptors.persistent_descriptors()

    def run(self) -> bool:
        """Run until all children exit; return False after a signal, True to re-exec."""
        for number in _STOP_SIGNALS:
            signal.signal(number, lambda got, _: self._stop_signals.add(got))
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._signal_writer, warn_on_full_buffer=False)
        self._hold_for_mesh()
        self._request_handler.start_all(only_agent=self._needs_admission)
        while not self._stopped:
            self._steps.run("pid file", self._write_pids)
            if not self._steps.run("wait", self._wait):
                time.sleep(RETRY_SECONDS)
            self._step()
        self._steps.run("pid file", partial(self._pids_file.unlink, missing_ok=True))
        _log.info("supervisor stopped")
        return not self._stop_signals

    def _step(self) -> None:
        processes, run = self._processes, self._steps.run
        run("signals", self._handle_signals)
        run("API clients", partial(processes.error_responder.serve, self._ready))
        for child in processes.children:
            run(f"errors of {child.name}", partial(self._read_errors, child))
            run(f"exit of {child.name}", partial(self._handle_exit, child))
        for child in processes.children:
            run(f"requests of {child.name}", partial(self._serve_channel, child.name))
        for child in processes.children:
            run(f"deadline of {child.name}", child.tick)
            run(f"problem of {child.name}", child.crashes.publish)
        if processes.outdated and not self._stopping:
            _log.warning("programs were upgraded, restarting the supervisor")
            self._stop_children()
        run("address", self._follow_address)
        run("interim DNS", self._answer_dns_for_agent)
        self._hold_for_mesh()
        self._answer_for_agent()
        for name, channel in processes.channels.items():
            run(f"reply to {name}", channel.send_pending)
        run("systemd", self._systemd.send_pending)

    def _follow_address(self) -> None:
        if self._address_watch.tick() and not self._stopping:
            self._stop_children()  # all restart with the new address

    def _read_errors(self, child: Child) -> None:
        if child.last_error.reader in self._ready:
            child.last_error.read()

    def _handle_exit(self, child: Child) -> None:
        if child.has_exited():
            self._read_channel(child.name)
            child.handle_exit()
            if child is self._processes.agent and child.crashes.problem is not None:
                self._open_api_socket()

    def _serve_channel(self, name: str) -> None:
        channel = self._processes.channels.get(name)
        if channel is not None and channel.open and channel.socket.fileno() in self._ready:
            self._read_channel(name)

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

    def _answer_dns_for_agent(self) -> None:
        agent = self._processes.agent
        is_needed = not agent.is_serving and not self._is_machine_stopping
        self._processes.interim_dns.follow(agent.pid, self._ready, is_needed=is_needed)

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

    def _wait(self) -> None:
        """Find the descriptors that are ready; none if a deadline came first."""
        self._ready = set()
        poll = select.poll()
        poll.register(self._signal_reader, select.POLLIN)
        responder = self._processes.error_responder
        for descriptor in responder.descriptors:
            poll.register(descriptor, select.POLLIN)
        for child in self._processes.children:
            poll.register(child.last_error.reader, select.POLLIN)
        for channel in self._processes.channels.values():
            if channel.open:
                poll.register(channel.socket, select.POLLIN)
        interim_dns = self._processes.interim_dns
        if interim_dns.connection is not None:
            poll.register(interim_dns.connection, select.POLLIN)
        due = (
            interim_dns.deadline,
            self._address_watch.deadline,
            responder.deadline,
            self._steps.deadline,
            *(c.deadline for c in self._processes.children),
        )
        deadlines = [deadline for deadline in due if deadline is not None]
        timeout = None
        if deadlines:
            timeout = max(0.0, min(deadlines) - monotonic()) * 1000 + 1
        self._ready = {descriptor for descriptor, _ in poll.poll(timeout)}

    def _handle_signals(self) -> None:
        if self._signal_reader in self._ready:
            os.read(self._signal_reader, 256)
        if self._stopping or not self._stop_signals:
            return
        for_good = self._stop_containers_file.exists() or self._systemd.is_machine_stopping()
        names = [signal.Signals(number).name for number in sorted(self._stop_signals)]
        _log.info("supervisor stopping", signals=names)
        self._stop_children(is_machine_stopping=for_good)

    def _stop_children(self, *, is_machine_stopping: bool = False) -> None:
        self._stopping = True
        self._is_machine_stopping = is_machine_stopping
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
