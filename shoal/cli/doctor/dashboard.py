"""Check the port of the dashboard and of `shoal access`, on a manager where it is in use."""

import shlex
from collections.abc import Iterable, Iterator
from datetime import datetime

import msgspec

from shoal.cli.doctor import network
from shoal.cli.doctor.agent_api import ask_agent
from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.cli.doctor.remote_access import SOON
from shoal.common.clock import SystemClock
from shoal.model.access.api import AccessStatus
from shoal.model.api.routes.shoal_routes import ACCESS_STATUS


def dashboard(host: CheckedHost) -> Iterable[Finding]:
    """Query the manager, and check for firewalls that block the port."""
    if (answer := ask_agent(host, ACCESS_STATUS.path())) is None:
        return
    status = msgspec.convert(answer, AccessStatus)
    yield from judge_access(status, SystemClock().now())
    if status.listening:
        yield from network.dashboard_firewalls(host, status.port)


def judge_access(status: AccessStatus, now: datetime) -> Iterator[Finding]:
    """Evaluate the user API port and the users' certificates."""
    if status.error:
        yield problem("the dashboard and the user API are off on this manager", status.error)
    elif status.listening:
        yield ok(
            f"port {status.port}/tcp (dashboard and user API) is held by this host's manager"
        )
    for user in status.users:
        if (ends := user.certificate_expires) is not None and ends - now < SOON:
            verb = "expired" if ends <= now else "expires"
            yield warning(
                f"the certificate of user {user.name} {verb} on {ends:%Y-%m-%d}",
                f"`shoal access update {shlex.quote(user.name)} --certificate` issues a new"
                " one",
            )
