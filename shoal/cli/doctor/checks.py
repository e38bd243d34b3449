"""The list of all checks. To add one, write a function and add a row here."""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from shoal.cli.doctor import (
    addresses,
    backup,
    cgroups,
    clock,
    dashboard,
    earlier_state,
    floating_ip,
    kernel,
    limits,
    mesh,
    mesh_firewall,
    network,
    ports,
    programs,
    remote_access,
    replication,
    reported_problems,
    self_test,
    state_files,
    storage,
    underlay,
)
from shoal.cli.doctor.finding import CheckedHost, Finding


class Check(NamedTuple):
    """A check: its subject as shown in the output, and the function that runs it."""

    subject: str
    run: Callable[[CheckedHost], Iterable[Finding]]


CHECKS = (
    Check("kernel", kernel.root),
    Check("kernel", kernel.version),
    Check("kernel", kernel.features),
    Check("limits", limits.limits),
    Check("limits", limits.memory),
    Check("control groups", cgroups.control_groups),
    Check("programs", programs.programs),
    Check("programs", programs.credential_helpers),
    Check("programs", floating_ip.floating_ip),
    Check("etcd", programs.etcd),
    Check("volumes", replication.replication),
    Check("ports", ports.ports),
    Check("ports", remote_access.listening),
    Check("ports", dashboard.dashboard),
    Check("ports", mesh.port),
    Check("firewalls", network.firewalls),
    Check("firewalls", mesh_firewall.firewalls),
    Check("mesh", mesh.paths),
    Check("network", network.forwarding),
    Check("network", network.forwarding_filter),
    Check("network", addresses.addresses),
    Check("network", underlay.underlay),
    Check("network", underlay.tunnels),
    Check("network", network.encryption),
    Check("network", underlay.handshakes),
    Check("daemons", reported_problems.reported_problems),
    Check("state", storage.ownership),
    Check("state", state_files.state_files),
    Check("disk", storage.space),
    Check("disk", storage.container_logs),
    Check("disk", storage.sync),
    Check("store", storage.store),
    Check("store", earlier_state.earlier_state),
    Check("backup", backup.backup),
    Check("certificate", clock.certificate),
    Check("certificate", remote_access.certificates),
    Check("clock", clock.skew),
    Check("self-test", self_test.self_test),
)
