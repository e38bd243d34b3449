"""Check the host's clock against the managers' clocks, and the dates of its certificate.

A manager's join port responds to any client with a Date header. That is precise enough to
detect a clock so wrong that new certificates are not valid yet.
"""

import socket
import ssl
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.clock import SystemClock
from shoal.common.cluster.join_wire import ROOTS_PATH, joining_address
from shoal.common.cluster.known_managers import load_managers
from shoal.common.engine_http import blocking_client
from shoal.common.pki.certificates import find_root, load_chain
from shoal.common.pki.identity import Identity, IdentityStore
from shoal.common.pki.tls import clock_reading_context
from shoal.model.errors import Internal, NotFound
from shoal.model.problems.wrong_clocks import MAX_SKEW, TOLERATED_SKEW, amount

_SECONDS = 3.0
_RENEWS = (
    "correct the clock if it is wrong, and start Shoal here and on the managers (`systemctl"
    " start shoal`): it renews the certificate by itself"
)


def skew(host: CheckedHost) -> Iterable[Finding]:
    """Compare this host's clock with that of each manager."""
    found = _identity(host)
    if not isinstance(found, Identity):
        return
    context = clock_reading_context(found.roots_pem)
    context.check_hostname = False  # any manager's certificate of our CA is fine
    for manager in load_managers(host.config.state):
        address, port = joining_address(manager)
        try:
            ahead = _clock_difference(address, port, context)
        except (OSError, ValueError) as error:
            yield warning(
                f"cannot read the time of manager {manager}: {error}",
                "check that this manager is up, and see the findings about the mesh"
                if host.mesh()
                else f"check that {address} is up and {port}/tcp is reachable from here",
            )
        else:
            yield judge_skew(manager, ahead)


def judge_skew(manager: str, ahead: timedelta) -> Finding:
    """Return a finding; `ahead` is how far the manager's clock is ahead of ours."""
    difference = abs(ahead)
    if difference <= TOLERATED_SKEW:
        return ok(f"the clock is in sync with manager {manager}")
    side = "behind" if ahead > timedelta() else "ahead of"
    says = f"this clock is {amount(difference.total_seconds())} {side} manager {manager}"
    helps = "synchronize both with NTP (chrony or systemd-timesyncd)"
    return problem(says, helps) if difference > MAX_SKEW else warning(says, helps)


def certificate(host: CheckedHost) -> Iterable[Finding]:
    """Check that the node's certificate exists and is valid now."""
    found = _identity(host)
    if isinstance(found, Finding):
        return [found]
    now = SystemClock().now()
    root = find_root(load_chain(found.certificate_pem), load_chain(found.roots_pem))
    if root is not None and now < root.not_valid_before_utc:
        return [_root_of_the_future(root.not_valid_before_utc)]
    return [judge_dates(found.not_before, found.not_after, now)]


def _root_of_the_future(begins: datetime) -> Finding:
    # COMPAT(stored 0.4): Versions before 0.5 dated the root by their clock. A new root is valid
    # from 1970.
    return problem(
        f"the cluster's root certificate is valid from {begins.isoformat()}: the clock is"
        " behind, or was ahead when the cluster was created",
        "correct the clock if it is wrong. If it is right, replace the root: set the clocks of"
        " all nodes to an hour after that time (`timedatectl set-ntp false; date -s TIME`), run"
        " `docker swarm ca --rotate` on a manager, and set them back (`timedatectl set-ntp"
        " true`). The join tokens change, and a scheduled backup in between may delete older"
        " backups as expired. No further manager can join before that time",
    )


def judge_dates(begins: datetime, ends: datetime, now: datetime) -> Finding:
    """Judge whether a certificate with these dates is valid now."""
    if now < begins:
        return problem(
            f"the node's certificate is valid from {begins.isoformat()}: the clock is behind,"
            " or was ahead when the certificate was signed",
            _RENEWS,
        )
    if now >= ends:
        return problem(
            f"the node's certificate expired at {ends.isoformat()}: the host was off for too"
            " long, or the clock is ahead",
            _RENEWS,
        )
    return ok(f"the node's certificate is valid until {ends.isoformat()}")


def _identity(host: CheckedHost) -> Identity | Finding:
    try:
        return IdentityStore(Path(host.config.state) / "identity").load()
    except NotFound:
        return ok("this host is not in a cluster")
    except Internal as error:
        return problem(
            str(error),
            "restore its files from a backup of the state directory. Joining again makes a new"
            " node, and deletes a manager's copy of the store",
        )


def _clock_difference(address: str, port: int, context: ssl.SSLContext) -> timedelta:
    clock = SystemClock()
    with (
        socket.create_connection((address, port), _SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=address) as connection,
    ):
        sent_at = clock.now()
        response = blocking_client.get(connection, ROOTS_PATH)
        middle = sent_at + (clock.now() - sent_at) / 2
    manager_time = parsedate_to_datetime(response.headers["Date"] or "")
    # The header has whole seconds, rounded down; half a second more is the best guess.
    return manager_time.astimezone(UTC) + timedelta(seconds=0.5) - middle
