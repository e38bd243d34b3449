"""`shoal cluster create`: installs Shoal on hosts over ssh, and forms a cluster with a mesh.

The cluster is saved before it exists, with its first host's key. By that key, or later by their
node IDs, a repeated command tells its own nodes from those of another cluster.
"""

import argparse
import os
import shlex
from collections.abc import Sequence
from functools import partial
from itertools import chain

from shoal.cli.client.api import Client
from shoal.cli.client.command import run_command
from shoal.cli.client.follower import Follower, wait_while
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters, edit_clusters
from shoal.cli.cluster import forming, from_backup, layout
from shoal.cli.cluster.address_pools import add_pool_argument, given_pools, require_pools
from shoal.cli.cluster.enrollment import Enrollment, Recruit, enroll
from shoal.cli.cluster.from_backup import Backup
from shoal.cli.cluster.host_options import add_host_arguments, find_host, options_of_hosts
from shoal.cli.cluster.installation.architectures import architecture_warnings
from shoal.cli.cluster.installation.checks import check_hosts, memory_warnings, same_machines
from shoal.cli.cluster.installation.udp_probe import Probed, probe_udp
from shoal.cli.cluster.nodes import list_nodes
from shoal.cli.cluster.own_name import store_name
from shoal.cli.cluster.recreation import RecreatedApps
from shoal.cli.cluster.saved import add_name_argument, announce_default, name_for
from shoal.cli.subcommands import Subcommands, add_command
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import counted
from shoal.model.subnet_conflicts import APP_POOLS
from shoal.model.validate.mesh import usable_addresses

_LEADER_SECONDS = 120


def add_commands(commands: Subcommands) -> None:
    text = "install Shoal on hosts over SSH, and form a cluster"
    parser = add_command(commands, "create", text)
    add_name_argument(parser)
    parser.add_argument(
        "--managers",
        type=int,
        metavar="N",
        help="the number of managers (default: 3, or 1 with fewer than 3 hosts)",
    )
    for flag, dest, text in (
        ("--manager", "named_managers", "make this host a manager"),
        ("--no-relay", "no_relay", "do not relay other hosts' traffic through this host"),
    ):
        text += "; can be repeated"
        parser.add_argument(
            flag, dest=dest, action="append", default=[], metavar="HOST", help=text
        )
    add_pool_argument(parser)
    add_host_arguments(parser)
    from_backup.add_arguments(parser)
    parser.set_defaults(action=_run, takes_connection=False)


def _run(arguments: argparse.Namespace) -> int:
    from_backup.prepare(arguments)
    return run_command(partial(_create, arguments))


async def _create(arguments: argparse.Namespace) -> int:
    options = options_of_hosts(arguments, arguments.no_relay)
    pools = given_pools(arguments)
    named = {find_host("--manager", name, arguments.hosts) for name in arguments.named_managers}
    count = layout.manager_count(len(options), arguments.managers, len(named))
    with edit_clusters():  # fail now if the cluster could not be saved
        pass
    backup = None if arguments.file is None else await from_backup.read_backup(arguments)
    async with enroll("Creating the cluster", arguments, options) as (enrollment, recruits):
        creation = _Creation(enrollment, recruits, arguments.name, backup)
        senders = await creation.check()
        if warning := layout.even_managers_warning(count):
            enrollment.progress.display.note(warning)
        cluster, manager = await creation.form(senders, count, sorted(named), pools)
        if backup is not None:
            recovery = RecreatedApps(manager, enrollment.progress.display)
            status = await recovery.run(backup.origin)
            enrollment.end_progress()
            _announce(cluster)
            return await recovery.conclude(status, takes_over=arguments.take_over)
    _announce(cluster)
    print("Next: run `shoal deploy` in a project, or `shoal node add USER@HOST`.")
    return 0


def _announce(cluster: SavedCluster) -> None:
    managers = sum(node.is_manager for node in cluster.nodes)
    print(
        f"Cluster {cluster.name} is ready, with {counted(managers, 'manager')} and"
        f" {counted(len(cluster.nodes) - managers, 'worker')}."
    )
    announce_default(cluster)


class _Creation:
    def __init__(
        self,
        enrollment: Enrollment,
        recruits: Sequence[Recruit],
        name: str,
        backup: Backup | None = None,
    ) -> None:
        self._backup = backup
        self._enrollment = enrollment
        self._progress = enrollment.progress
        self._recruits = {recruit.name: recruit for recruit in recruits}
        saved = SavedClusters.load(os.environ)
        self._earlier = next((c for c in saved.clusters if _is_resumed(c, recruits)), None)
        self._nodes = [r for r in recruits if self._earlier and _is_node_of(self._earlier, r)]
        self._new = [recruit for recruit in recruits if not recruit.is_node]
        if self._earlier and name and saved.find(name) is not self._earlier:
            raise FailedPrecondition(
                f"{self._nodes[0].name} is already a node of the cluster {self._earlier.name}:"
                " leave out --name to continue with it"
            )
        for cluster in saved.clusters if self._earlier is None else ():
            _refuse_rebuild(cluster, recruits, is_named=cluster is saved.find(name or ""))
        self._name = (
            self._earlier.name
            if self._earlier
            else name_for(saved, name, recruits[0].facts.hostname)
        )

    async def check(self) -> layout.Senders:
        """Raise unless all hosts can form the cluster. Return who reaches whom."""
        recruits, nodes = self._recruits.values(), self._nodes
        self._enrollment.enforce(same_machines({r.name: r.facts for r in recruits}))
        objections = [r.refusal() for r in recruits if r.is_node and r not in nodes]
        objections += check_hosts(
            [recruit.applicant() for recruit in self._new],
            [node.facts.hostname for node in nodes],
            nodes[0].facts.clock_ahead if nodes else None,
        )
        exposures = {
            r.name: layout.Exposure(r.facts.addresses, r.host.address, r.options)
            for r in recruits
        }
        senders = None
        if len(self._new) == len(recruits) > 1:
            senders = await probe_udp([_probed(recruit) for recruit in recruits])
        if senders is not None:
            objections += layout.check_paths(senders, exposures)
        self._enrollment.enforce(objections)
        return senders or layout.estimate_senders(exposures)

    async def form(
        self, senders: layout.Senders, count: int, named: list[str], pools: Sequence[str] = ()
    ) -> tuple[SavedCluster, Client]:
        """Install, create and join what is missing, and make the cluster the default.

        Return it, and the client of a manager.
        """
        leading = [node.name for node in self._nodes if node.state.control_available]
        if self._nodes and not leading:
            raise FailedPrecondition(
                f"{self._nodes[0].name} is a node of {self._name}, but none of these hosts is"
                " a running manager: name that one too"
            )
        if leading and pools:
            await require_pools(self._recruits[leading[0]].client, pools)
        if self._nodes:
            names = ", ".join(node.name for node in self._nodes)
            self._progress.display.note(
                f"Already joined, with their roles and options: {names}"
            )
        workers = {node.name for node in self._nodes} - set(leading)
        eligible = {name: heard for name, heard in senders.items() if name not in workers}
        managers = layout.choose_managers(eligible, count, [*leading, *named])
        first = self._recruits[(leading or managers)[0]]
        self._warn_of_small_hosts(managers)
        await self._check_for_backup(managers, first)
        order = sorted(self._new, key=lambda recruit: recruit is not first)
        await self._enrollment.install(order, first.client if leading else None)
        with self._progress.about(first.name):
            if not leading:
                await self._found(first, pools or APP_POOLS)
            cluster_id = await self._save_as_default(first)
            await store_name(first.client, self._name, replaces=not leading)

        async def join(recruit: Recruit) -> None:
            role = "manager" if recruit.name in managers else "worker"
            await self._enrollment.join(first.client, cluster_id, recruit, role, has_mesh=True)

        async def finish(recruit: Recruit) -> None:
            await self._enrollment.finish(first.client, cluster_id, recruit)

        joined = self._nodes or [first]
        await self._progress.on_each(joined, finish)
        for wave in layout.join_waves(senders, [node.name for node in joined]):
            try:
                await self._progress.on_each([self._recruits[name] for name in wave], join)
            except FailedPrecondition as error:
                raise FailedPrecondition(
                    f"{error}\nThe cluster exists. To finish it, run the command again."
                ) from error
        for warning in architecture_warnings(await Follower().ask(list_nodes, first.client)):
            self._progress.display.note(warning)
        with edit_clusters() as saved:
            saved.named(self._name).first_key = ""
            return saved.named(self._name), first.client

    def _warn_of_small_hosts(self, managers: Sequence[str]) -> None:
        for new in self._new:
            warnings = memory_warnings(new.name, new.facts, is_manager=new.name in managers)
            self._enrollment.enforce(warnings)

    async def _check_for_backup(self, managers: Sequence[str], first: Recruit) -> None:
        if (backup := self._backup) is None:
            return
        if first.is_node:
            await backup.check_continues(first.client, first.name)
            self._progress.display.note("The cluster's state is restored already, and is kept.")
        readers = [self._recruits[name] for name in managers]
        found = await self._progress.on_each(readers, backup.objections_to_manager)
        found += await self._progress.on_each(self._new, backup.objections_to_node)
        self._enrollment.enforce(chain.from_iterable(found))

    async def _found(self, first: Recruit, pools: Sequence[str]) -> None:
        self._progress.step(first.name, "Creating", "the cluster")
        candidates = await self._progress.on_each(self._new, self._enrollment.prepare)
        candidate = candidates[self._new.index(first)]
        with edit_clusters() as saved:
            saved.clusters = [c for c in saved.clusters if c is not saved.find(self._name)]
            saved.clusters.append(SavedCluster(name=self._name, first_key=candidate.public_key))
        routes = [route for other in candidates for route in other.routes]
        routes += self._backup.facts.subnets if self._backup else ()
        restore = self._backup.found if self._backup else None
        await forming.create_cluster(
            first.client, candidate, other_routes=routes, pools=pools, restore=restore
        )

    async def _save_as_default(self, first: Recruit) -> str:
        async def obstacle() -> str:
            state = await swarm_state(first.client)
            if not state.cluster.id:
                return f"its manager does not respond: {state.error}"
            with edit_clusters() as saved:
                saved.named(self._name).id, saved.default = state.cluster.key, self._name
            return ""

        await wait_while(obstacle, _LEADER_SECONDS, "Run `shoal doctor` there.")
        return SavedClusters.load(os.environ).named(self._name).id


def _probed(recruit: Recruit) -> Probed:
    endpoints = *recruit.options.given_endpoints, *usable_addresses(recruit.facts.addresses)
    return Probed(recruit.host, recruit.options.port, endpoints)


def _refuse_rebuild(
    cluster: SavedCluster, recruits: Sequence[Recruit], *, is_named: bool
) -> None:
    """Say how to add hosts, if the command that made a cluster is repeated with new ones."""
    members = [recruit.name for recruit in recruits if _is_node_of(cluster, recruit)]
    commands, is_reinstalled = [], False
    for recruit in (recruit for recruit in recruits if not recruit.is_node):
        url, hostname = recruit.host.endpoint.url, recruit.facts.hostname
        old = next((n for n in cluster.nodes if url == n.url or hostname == n.name), None)
        flags = ("--replace", old.name or old.node_id) if old else ()
        commands.append(
            shlex.join(
                ("shoal", "node", "add", "--cluster", cluster.name, *flags, recruit.name)
            )
        )
        is_reinstalled |= old is not None
    if members and commands and (is_named or is_reinstalled):
        problem = (
            f"the cluster {cluster.name} exists, and still has {', '.join(members)}. No host"
            " was changed. To add the others, in the place of any node that they were:"
        )
        raise FailedPrecondition("\n  ".join([problem, *map(printable, commands)]))


def _is_resumed(cluster: SavedCluster, recruits: Sequence[Recruit]) -> bool:
    """Whether the command continues an unfinished one, or repeats a finished one."""
    own = [_is_node_of(cluster, recruit) for recruit in recruits]
    return any(own) if cluster.first_key else all(own)


def _is_node_of(cluster: SavedCluster, recruit: Recruit) -> bool:
    if not recruit.is_node or recruit.state.local_node_state == "error":
        return False
    peers = recruit.mesh.membership.topology.peers if recruit.mesh else ()
    return bool(cluster.node(recruit.state.node_id)) or any(
        peer.public_key == cluster.first_key for peer in peers
    )
