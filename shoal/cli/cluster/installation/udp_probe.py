"""Finds out which hosts receive each other's UDP packets, before anything is installed.

The probe is in Perl, which every Debian and Ubuntu has. It sends from another port than the one
it listens on: otherwise its own packets would open a firewall or NAT for the others'.
If a host cannot listen, or is a node already, its addresses give an estimate instead.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import NamedTuple

from shoal.cli.client.remote_host import RemoteHost
from shoal.common.aio.concurrent import run_by_key
from shoal.model.validate.mesh import split_endpoint

_FLIGHT_SECONDS = 0.5
_SCRIPT = r"""
use Socket qw(:DEFAULT :addrinfo IPPROTO_IPV6 IPV6_V6ONLY MSG_DONTWAIT
    pack_sockaddr_in6 IN6ADDR_ANY);
$| = 1; alarm 300;
my ($nonce, $me, $port, @words) = @ARGV;
my ($in, @targets);
if (socket($in, AF_INET6, SOCK_DGRAM, 0)) {
    setsockopt($in, IPPROTO_IPV6, IPV6_V6ONLY, 0);
    bind($in, pack_sockaddr_in6($port, IN6ADDR_ANY)) or exit 1;
} else {
    socket($in, AF_INET, SOCK_DGRAM, 0) or exit 1;
    bind($in, pack_sockaddr_in($port, INADDR_ANY)) or exit 1;
}
while (my ($peer, $host, $service) = splice(@words, 0, 3)) {
    my ($error, @found) = getaddrinfo($host, $service, {socktype => SOCK_DGRAM});
    push @targets, map { [$peer, $_] } @found;
}
print "listening\n"; <STDIN>;
for (1 .. 4) {
    for (@targets) {
        my ($peer, $to) = @$_;
        socket(my $out, $to->{family}, SOCK_DGRAM, 0) or next;
        send($out, "$nonce $peer $me", MSG_DONTWAIT, $to->{addr});
    }
    select(undef, undef, undef, 0.1);
}
print "sent\n"; <STDIN>;
while (defined recv($in, my $packet, 99, MSG_DONTWAIT)) {
    print "from $1\n" if $packet =~ /^$nonce $me (\d+)$/;
}
"""


class Probed(NamedTuple):
    """A host, the UDP port to listen on, and the endpoints at which others may reach it."""

    host: RemoteHost
    port: int
    endpoints: Sequence[str]


class _Stage:
    """A line that every host prints. `passed` is set once all have printed it or ended."""

    def __init__(self, count: int) -> None:
        self.passed = asyncio.Event()
        self._missing = set(range(count))

    def reach(self, index: int) -> None:
        self._missing.discard(index)
        if not self._missing:
            self.passed.set()


async def probe_udp(hosts: Sequence[Probed]) -> Mapping[str, set[str]] | None:
    """Return the hosts whose packets each host receives; None if one could not listen."""
    nonce = secrets.token_hex(8)
    stages = {"listening": _Stage(len(hosts)), "sent": _Stage(len(hosts))}

    async def signals() -> AsyncIterator[bytes]:
        await stages["listening"].passed.wait()
        yield b"\n"
        await stages["sent"].passed.wait()
        await asyncio.sleep(_FLIGHT_SECONDS)

    async def senders_of(index: int, own: Probed) -> set[str] | None:
        def on_line(line: str) -> None:
            if line in stages:
                stages[line].reach(index)

        targets = [
            str(word)
            for number, other in enumerate(hosts)
            if number != index
            for endpoint in other.endpoints
            for word in (number, *split_endpoint(endpoint, other.port))
        ]
        argv = "perl", "-e", _SCRIPT, nonce, str(index), str(own.port), *targets
        done = await own.host.attempt(argv, stdin=signals(), as_root=True, on_line=on_line)
        for stage in stages.values():
            stage.reach(index)
        lines = done.output.decode(errors="replace").splitlines()
        senders = {other.host.name for n, other in enumerate(hosts) if f"from {n}" in lines}
        return None if done.status else senders

    heard = await run_by_key(
        (own.host.name, senders_of(index, own)) for index, own in enumerate(hosts)
    )
    found = {name: senders for name, senders in heard.items() if senders is not None}
    return found if len(found) == len(hosts) else None
