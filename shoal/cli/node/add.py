"""`shoal node add`: installs the cluster's Shoal on hosts over ssh, and joins them."""

import argparse
import sys
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.host_info import host_info
from shoal.cli.client.ssh_keys import key_of_connection
from shoal.cli.cluster.enrollment import Enrollment, Recruit, enroll
from shoal.cli.cluster.host_options import add_host_arguments, options_of_hosts
from shoal.cli.cluster.installation.architectures import architecture_warnings
from shoal.cli.cluster.installation.checks import check_hosts, memory_warnings, same_machines
from shoal.cli.cluster.installation.host_facts import proven_difference
from shoal.cli.cluster.nodes import Node, list_nodes, mesh_topology
from shoal.cli.cluster.role_changes import advise_on_managers
from shoal.cli.confirmation import confirm, has_terminal
from shoal.cli.consent import Confirmed, confirmation_of, confirming
from shoal.cli.node.removal import removal_risks
from shoal.cli.node.replacement import (
    Replacement,
    describe_replacements,
    plan_replacements,
    take_places,
)
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.mesh import MeshStatus
from shoal.model.api.routes.shoal_routes import MESH_STATUS
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.mesh_health.diagnosis import diagnose_mesh
from shoal.model.mesh_health.findings import FindingKind

_SETTLE_SECONDS = 15.0


def add_commands(commands: Subcommands) -> None:
    text = "install Shoal on hosts over SSH, and add them to the cluster"
    parser = add_command(commands, "add", text)
    parser.add_argument(
        "--manager",
        dest="role",
        action="store_const",
        const="manager",
        default="worker",
        help="add managers instead of workers",
    )
    parser.add_argument(
        "--no-relay", action="store_true", help="do not relay other hosts' traffic"
    )
    parser.add_argument(
        "--replace",
        nargs="?",
        const="",
        metavar="NODE",
        help="take the role and labels of a node that is down, and remove that node (default:"
        " the node with the host's hostname)",
    )
    parser.add_argument(
        "-y", "--yes", action="store_true", help="with --replace, do not ask for confirmation"
    )
    add_host_arguments(parser, "*")
    set_action(parser, _add, prepare=partial(_check_hosts, parser))


def _check_hosts(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    named = (arguments.replace or "").strip()
    if named and (not arguments.hosts or "@" in named):  # `--replace` has taken a host
        arguments.hosts, arguments.replace = [named, *arguments.hosts], ""
    elif named and len(arguments.hosts) > 1:
        parser.error(
            f"--replace {named} takes one HOST. To replace several nodes that have their hosts'"
            " hostnames, write USER@HOST for each, or put --replace last"
        )
    if not arguments.hosts:
        parser.error("the following arguments are required: HOST")


async def _add(cluster: Client, arguments: argparse.Namespace) -> int:
    options = options_of_hosts(arguments, arguments.hosts if arguments.no_relay else ())
    nodes = {node.id: node for node in await list_nodes(cluster)}
    has_mesh = await mesh_topology(cluster) is not None
    if not has_mesh and (arguments.endpoints or arguments.mesh_ports or arguments.no_relay):
        raise InvalidArgument(
            "this cluster has no mesh: leave out --endpoint, --mesh-port and --no-relay"
        )
    before = SystemClock().now().timestamp()
    info = await host_info(cluster)
    clock = proven_difference(info.system_time.timestamp(), before) if info.system_time else 0
    cluster_id, replacements = info.swarm.cluster.key, list[Replacement]()
    key = key_of_connection(cluster.url)
    async with enroll("Adding nodes", arguments, options, key) as (enrollment, recruits):
        enrollment.enforce(same_machines({r.name: r.facts for r in recruits}))
        await enrollment.release_copies(cluster, recruits)

        strangers = [
            r.refusal() for r in recruits if r.is_node and r.state.node_id not in nodes
        ]
        if arguments.replace is not None and not strangers:
            named, known = arguments.replace.strip(), list(nodes.values())
            replacements = plan_replacements(recruits, known, named, arguments.role, cluster_id)
        lost = [replacement.lost for replacement in replacements if replacement.lost]
        kept = [node for node in nodes.values() if node not in lost]
        new = [recruit for recruit in recruits if not recruit.is_node]
        applicants = [recruit.applicant(has_mesh=has_mesh) for recruit in new]
        names, down = [n.name for n in kept], [n.name for n in kept if n.is_down]
        enrollment.enforce([*strangers, *check_hosts(applicants, names, clock, down)])
        roles = {replacement.recruit.name: replacement.role for replacement in replacements}
        for recruit in new:
            is_manager = roles.get(recruit.name, arguments.role) == "manager"
            enrollment.enforce(
                memory_warnings(recruit.name, recruit.facts, is_manager=is_manager)
            )
        risks = await removal_risks(cluster, lost) if lost else ()
        confirmed = await _confirm(enrollment, risks, is_confirmed=arguments.yes)
        await enrollment.install(new, cluster)

        async def join(recruit: Recruit) -> None:
            role = "worker" if replacements else arguments.role
            await enrollment.join(cluster, cluster_id, recruit, role, has_mesh=has_mesh)

        await enrollment.progress.on_each(recruits, join)
        await take_places(cluster, cluster_id, replacements, enrollment.progress, confirmed)
    _report(recruits, replacements, nodes, arguments.role)
    added = {recruit.facts.hostname for recruit in new}
    await _warn_of_layout(cluster, nodes, added, has_mesh=has_mesh)
    return 0


async def _confirm(
    enrollment: Enrollment, risks: Sequence[RiskyChange], *, is_confirmed: bool
) -> Confirmed:
    """Without a terminal, `--replace` is consent enough: the node is down already."""
    display, lines = enrollment.progress.display, [risk.warning for risk in risks]
    if has_terminal() and not is_confirmed:
        if lines:
            with display.paused():
                await confirm(lines, "Replace the node?")
        return confirming(map(confirmation_of, risks))
    for line in lines:
        display.note(printable(line))
    return confirming((*RiskKind, *(risk.kind for risk in risks)))


def _report(
    recruits: Sequence[Recruit],
    replacements: Sequence[Replacement],
    earlier: Mapping[str, Node],
    role: str,
) -> None:
    for line in describe_replacements(replacements):
        print(printable(line))
    for recruit in recruits:
        if any(replacement.recruit is recruit for replacement in replacements):
            continue
        if node := earlier.get(recruit.state.node_id):
            print(
                f"{node.name} is already a {node.spec.role} of this cluster; it stays as it is."
            )
        else:
            print(f"Added {recruit.facts.hostname} as a {role}.")
    sys.stdout.flush()


async def _warn_of_layout(
    cluster: Client, earlier: Mapping[str, Node], new: Set[str], *, has_mesh: bool
) -> None:
    for warning in architecture_warnings(await Follower().ask(list_nodes, cluster), earlier):
        print(warning, file=sys.stderr)
    await advise_on_managers(cluster)
    if not has_mesh:
        return
    # New hosts find their paths one by one, so each has a single relay at first.
    follower = Follower(timeout=_SETTLE_SECONDS)
    with suppress(Unavailable):  # the nodes were added; `shoal cluster status` has this too
        while True:
            status = await follower.poll(cluster.get, MESH_STATUS.path(), MeshStatus)
            kinds = FindingKind.SINGLE_RELAY, FindingKind.QUORUM_RELAY
            findings = [finding for finding in diagnose_mesh(status) if finding.kind in kinds]
            if not findings or not new or follower.is_late:
                break
        for finding in findings:
            print(printable(f"warning: {finding.summary}. {finding.remedy}."), file=sys.stderr)
