"""Messages between the supervisor and its child processes, agent and manager.

Each is a JSON object in one datagram of a SEQPACKET socket. A child sends one request at a time
and waits for the reply with the same number. Both sides come from the same installation, so
messages are not versioned. The child's side is `supervisor_client`, the other
`shoal.supervisor`.
"""

import signal

import msgspec

# macOS has no SIGPWR, and runs no agent; but `shoal completion` loads this module there.
MACHINE_SHUTDOWN_SIGNAL: signal.Signals = getattr(signal, "SIGPWR", signal.SIGUSR2)
"""Sent to the agent instead of SIGTERM at machine shutdown, so it stops its containers."""
STOP_CONTAINERS_FILE = "stop-containers"
"""If this file is in the run directory, stopping the host counts as a machine shutdown."""
STOP_CONTAINERS_SECONDS = 90.0
"""Timeout for stopping the containers, unless the agent requests more (`NeedTime`)."""

# Must fit into the kernel's default socket buffer (212,992 bytes).
MAX_MESSAGE = 65536
# The kernel passes at most 253 descriptors with a message.
MAX_DESCRIPTORS = 253
# Descriptors kept for the agent, which needs two for each container.
MAX_KEPT = 8192


class StartManager(msgspec.Struct, frozen=True, tag=True):
    """Run the manager from now on, also after a restart of the host. Idempotent."""


class StopManager(msgspec.Struct, frozen=True, tag=True):
    """Stop the manager for good, and reply once it has exited. Idempotent."""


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


class HoldEtcd(msgspec.Struct, frozen=True, tag=True):
    """Stop etcd until the manager starts again. It keeps its program and flags."""


class Status(msgspec.Struct, frozen=True, tag=True):
    """Request the process IDs."""


class Ready(msgspec.Struct, frozen=True, tag=True):
    """Report that the API socket is serving. Only the agent may send this."""


class NeedTime(msgspec.Struct, frozen=True, tag=True):
    """During machine shutdown: request this much time to stop the containers."""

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
    """Request copies of the kept descriptors, in name order, starting after `after`."""

    after: str = ""


Request = (
    StartManager
    | StopManager
    | StartEtcd
    | StopEtcd
    | HoldEtcd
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
    """A request and its sequence number, used to discard replies to abandoned requests."""

    number: int
    request: Request


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a request.

    Attributes:
        error: why the request was refused, or "".
        etcd_argv: the command line of etcd; empty if etcd should not run.
        names: names of the descriptors that come with this reply, in the same order.
    """

    number: int
    error: str = ""
    pids: Pids
    etcd_argv: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
