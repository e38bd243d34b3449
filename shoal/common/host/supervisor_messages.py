"""Messages between the supervisor and its child processes, agent and manager.

Each is a JSON object in one datagram of a SEQPACKET socket. A child sends one request at a time
and waits for the reply with the same number. Both sides are of the same installation, so that
messages need no versions. The child's side is `supervisor_client`, the other one
`shoal.supervisor`.
"""

import signal

import msgspec

# macOS has no SIGPWR, and runs no agent; but `shoal completion` loads this module there.
MACHINE_SHUTDOWN_SIGNAL: signal.Signals = getattr(signal, "SIGPWR", signal.SIGUSR2)
"""Replaces SIGTERM for the agent when the machine shuts down: it then stops its containers."""
STOP_CONTAINERS_FILE = "stop-containers"
"""With this file in the run directory, a stop of the host counts as such a shutdown."""
STOP_CONTAINERS_SECONDS = 90.0
"""The time for stopping them, unless the agent asks for more (`NeedTime`)."""
MAX_STOP_CONTAINERS_SECONDS = 1500.0
"""systemd forces a reboot or power-off that has not happened after half an hour."""

# Must fit into the kernel's default socket buffer (212,992 bytes).
MAX_MESSAGE = 65536
# The kernel passes at most 253 descriptors with a message.
MAX_DESCRIPTORS = 253
# Descriptors kept for the agent, which needs two for each container.
MAX_KEPT = 8192


class StartManager(msgspec.Struct, frozen=True, tag=True):
    """Run the manager from now on, also after a restart of the host. Idempotent."""


class StopManager(msgspec.Struct, frozen=True, tag=True):
    """Stop the manager and do not run it again. Idempotent.

    The reply comes when the manager has ended.
    """


class StartEtcd(msgspec.Struct, frozen=True, tag=True):
    """Run etcd with this command line from now on, also after a restart of the host.

    If it already runs with another command line, it is restarted. `once` are additional flags
    for this start only, since `--force-new-cluster` must never be repeated.
    """

    argv: tuple[str, ...]
    env: dict[str, str] = {}
    once: tuple[str, ...] = ()


class StopEtcd(msgspec.Struct, frozen=True, tag=True):
    """Stop etcd and do not run it again; `purge_state` deletes its data directory too."""

    purge_state: bool


class Status(msgspec.Struct, frozen=True, tag=True):
    """Ask for the process IDs."""


class Ready(msgspec.Struct, frozen=True, tag=True):
    """Report that this host can be used: the API's socket answers. Only the agent may."""


class NeedTime(msgspec.Struct, frozen=True, tag=True):
    """While the machine shuts down: the agent's containers may take so long to stop."""

    seconds: float


class KeepDescriptor(msgspec.Struct, frozen=True, tag=True):
    """Keep the descriptor sent with this message under a name, replacing an earlier one.

    Descriptors of sockets in containers' network namespaces thus survive a restart of the
    agent. Such a socket keeps the namespace alive: drop it when the container is removed. At
    most `MAX_KEPT` are kept. With `over_restarts` a descriptor also survives a restart of the
    supervisor, if systemd runs it.
    """

    name: str
    over_restarts: bool = False


class DropDescriptor(msgspec.Struct, frozen=True, tag=True):
    """Close the kept descriptor with this name. Idempotent."""

    name: str


class TakeDescriptors(msgspec.Struct, frozen=True, tag=True):
    """Ask for copies of the kept descriptors, by name, beginning after the name `after`."""

    after: str = ""


Request = (
    StartManager
    | StopManager
    | StartEtcd
    | StopEtcd
    | Status
    | Ready
    | NeedTime
    | KeepDescriptor
    | DropDescriptor
    | TakeDescriptors
)


class Pids(msgspec.Struct, frozen=True):
    """Process IDs of the supervisor and its children; None for one that is not running."""

    host: int
    agent: int | None = None
    manager: int | None = None
    etcd: int | None = None


class NumberedRequest(msgspec.Struct, frozen=True):
    """A request with its number, by which a reply is ignored whose caller has given up."""

    number: int
    request: Request


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a request.

    Attributes:
        error: why the request was refused, or "".
        etcd_argv: the command line of etcd; empty if it is not to run.
        names: names of the descriptors that come with this reply, in the same order.
    """

    number: int
    error: str = ""
    pids: Pids
    etcd_argv: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
