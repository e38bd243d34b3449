"""`shoal node add`: installs the cluster's Shoal on hosts over ssh, and joins them."""

import argparse
import sys
from contextlib import suppress
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.host_info import host_info
from shoal.cli.cluster.architectures import architecture_warnings
from shoal.cli.cluster.checks import check_hosts, same_machines
from shoal.cli.cluster.enrollment import Recruit, enroll
from shoal.cli.cluster.host_facts import proven_difference
from shoal.cli.cluster.host_options import add_host_arguments, options_of_hosts
from shoal.cli.cluster.nodes import list_nodes, mesh_topology
from shoal.cli.node.roles import advise_on_managers
from shoal.cli.subcommands import Subcommands
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.mesh import MeshStatus
from shoal.model.api.shoal_routes import MESH_STATUS
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.mesh_health.diagnosis import diagnose_mesh
from shoal.model.mesh_health.findings import FindingKind


def add_commands(commands: Subcommands) -> None:
    text = "install Shoal on hosts over SSH, and add them to the cluster"
    parser = commands.add_parser("add", help=text, description=text)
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
    add_host_arguments(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=partial(run_with_client, verb=_add))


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
    async with enroll("Adding nodes", arguments, options) as (enrollment, recruits):
        enrollment.enforce(same_machines({r.name: r.facts for r in recruits}))
        new = [recruit for recruit in recruits if not recruit.is_node]
        applicants = [recruit.applicant(has_mesh=has_mesh) for recruit in new]
        enrollment.enforce(
            [
                *(r.refusal() for r in recruits if r.is_node and r.state.node_id not in nodes),
                *check_hosts(applicants, [node.name for node in nodes.values()], clock),
            ]
        )
        await enrollment.install(new, cluster)

        async def join(recruit: Recruit) -> None:
            cluster_id = info.swarm.cluster.key
            await enrollment.join(
                cluster, cluster_id, recruit, arguments.role, has_mesh=has_mesh
            )

        await enrollment.progress.on_each(recruits, join)
    for recruit in recruits:
        if node := nodes.get(recruit.state.node_id):
            print(
                f"{node.name} is already a {node.spec.role} of this cluster; it stays as it is."
            )
        else:
            print(f"Added {recruit.facts.hostname} as a {arguments.role}.")
    sys.stdout.flush()
    for warning in architecture_warnings(await list_nodes(cluster), earlier=nodes):
        print(warning, file=sys.stderr)
    await advise_on_managers(cluster)
    if has_mesh:
        await _warn_of_single_relays(cluster)
    return 0


async def _warn_of_single_relays(cluster: Client) -> None:
    with suppress(Unavailable):  # the nodes were added; `shoal cluster status` has this too
        for finding in diagnose_mesh(await cluster.get(MESH_STATUS.path(), MeshStatus)):
            if finding.kind in (FindingKind.SINGLE_RELAY, FindingKind.QUORUM_RELAY):
                print(
                    printable(f"warning: {finding.summary}. {finding.remedy}."), file=sys.stderr
                )
