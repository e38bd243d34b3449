"""Opens sockets in a container's network namespace, by entering it temporarily.

A socket stays in the namespace where it was created, and keeps that alive until it is closed.
"""

import socket
import struct

from agent.network.desired_state import RESOLVER
from agent.network.netlink.channel import NETLINK_NETFILTER, NFTABLES_GROUP, Channel, Events
from agent.network.nftables.resolver_rules import PORT
from agent.network.sysctls import keep_half_closed_connections, shorten_conntrack_timeouts
from shoal.common.dns.server import Sockets
from shoal.common.linux.netns import in_namespace, run_beside

_BACKLOG = 64
_SMALL_BUFFER = struct.pack("=i", 4096)


def open_rules_channel(descriptor: int) -> Channel:
    """Open a netfilter channel in a namespace, and tune its conntrack timeouts."""
    with in_namespace(descriptor):
        return _prepare_rules()


def _prepare_rules() -> Channel:
    shorten_conntrack_timeouts()
    keep_half_closed_connections()
    return Channel(NETLINK_NETFILTER)


def open_rule_events(rules: Channel) -> Events:
    """Subscribe to other programs' nftables changes in a channel's namespace.

    Its buffer is small, because only the fact that something changed matters.
    """
    return run_beside(rules.fileno(), lambda: _subscribe_to_rules(rules.port()))


def _subscribe_to_rules(ignored_port: int) -> Events:
    events = Events(NETLINK_NETFILTER, ())
    events.ignore(ignored_port)
    events.set_option(socket.SOL_SOCKET, socket.SO_RCVBUF, _SMALL_BUFFER)
    events.join((NFTABLES_GROUP,))
    return events


def open_dns_sockets(sibling: int) -> Sockets:
    """Open DNS sockets in another socket's namespace; OSError (EADDRINUSE) if port is taken."""
    return run_beside(sibling, _listen)


def _listen() -> Sockets:
    datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        datagrams.bind((RESOLVER, PORT))
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((RESOLVER, PORT))
            listener.listen(_BACKLOG)
        except BaseException:
            listener.close()
            raise
    except BaseException:
        datagrams.close()
        raise
    return Sockets(datagrams, listener)
