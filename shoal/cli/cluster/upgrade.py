"""`shoal cluster upgrade`: installs one build on a cluster's hosts over ssh, one at a time.

Each step first looks at what the host runs, so the command continues after a failure.
"""

import argparse
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, connect_as_asked, run_command
from shoal.cli.client.follower import RUN_AGAIN, Follower, on_interrupt, wait_while
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.client.remote_host import RemoteHost, open_hosts
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedClusters,
    SavedNode,
    update_cluster,
)
from shoal.cli.client.selection import has_connection_flag, name_cluster
from shoal.cli.client.ssh_keys import add_key_argument
from shoal.cli.client.store_format import finish_upgrade
from shoal.cli.client.waiting import answer_within
from shoal.cli.cluster.installation.checks import system_objections
from shoal.cli.cluster.installation.host_facts import HostFacts, read_facts
from shoal.cli.cluster.installation.installer import (
    Installer,
    Target,
    add_package_arguments,
    check_not_failed,
)
from shoal.cli.cluster.installation.package_source import PackageSource, choose_source
from shoal.cli.cluster.nodes import list_nodes
from shoal.cli.cluster.own_name import store_name
from shoal.cli.cluster.progress import HostProgress, add_progress_argument, open_progress
from shoal.cli.cluster.upgrade_plan import (
    ClusterNode,
    check_command,
    check_no_downgrade,
    check_quorum,
    upgrade_order,
)
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.ingress.upgrade import print_upgrade_hint
from shoal.cli.subcommands import Subcommands, add_command
from shoal.common.error_text import printable
from shoal.common.host.release_files import REFUSED_STATUS
from shoal.common.this_release import WAYS_TO_UPGRADE
from shoal.model.api.packages import HostPackages
from shoal.model.api.routes.shoal_routes import (
    HOST_PACKAGE_LIST,
    INGRESS_STATUS,
    UPGRADE_STATUS,
)
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from shoal.model.ingress.api import IngressStatus
from shoal.model.releases import (
    Release,
    UpgradeStatus,
    check_none_too_old,
    is_too_old,
)

_HEALTH_SECONDS = 180
_REMEDY = "The upgrade stops here. See `journalctl -u shoal` there, then run it again."
_NOT_A_NODE = "it is not in a cluster: add it with `shoal node add`"


def add_commands(commands: Subcommands) -> None:
    text = "install this version of Shoal on the nodes, one at a time"
    parser = add_command(commands, "upgrade", text)
    parser.add_argument(
        "hosts",
        nargs="*",
        metavar="[USER@]HOST",
        help="the hosts to upgrade (default: all, at the SSH destinations saved for them)",
    )
    add_key_argument(parser)
    add_package_arguments(parser)
    add_yes_argument(parser)
    add_progress_argument(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=lambda arguments: run_command(partial(_upgrade, arguments)))


async def _upgrade(arguments: argparse.Namespace) -> int:
    source = await choose_source(arguments.packages, None)
    async with AsyncExitStack() as stack:
        manager = None
        if not arguments.hosts or has_connection_flag(arguments):
            manager = await stack.enter_async_context(connect_as_asked(arguments))
        destinations = arguments.hosts
        if manager and not destinations:
            destinations = await _saved_destinations(manager)
        try:
            hosts = await stack.enter_async_context(
                open_hosts(destinations, arguments.identity_file)
            )
        except FailedPrecondition as error:
            raise FailedPrecondition(
                f"{error}\nTo leave a host out, name the others: `shoal cluster upgrade"
                " USER@HOST...`."
            ) from error
        scratch = Path(stack.enter_context(TemporaryDirectory(prefix="shoal-packages-")))
        with open_progress(f"Upgrading to {source.version}", arguments.progress) as progress:
            upgrade = _Upgrade(source, progress, scratch, stack)
            await upgrade.inspect(hosts, may_downgrade=bool(arguments.packages))
            if not (manager := manager or upgrade.own_manager()):
                with progress.display.paused():
                    manager = await stack.enter_async_context(connect_as_asked(arguments))
            with progress.display.paused():
                await name_cluster(manager, arguments)
            with on_interrupt(RUN_AGAIN):
                await upgrade.run(manager)
        return await _conclude(manager, source.version, upgrade.node_ids, arguments)


class _Upgrade:
    """The hosts of one command. Their API clients stay open until `stack` is closed."""

    def __init__(
        self,
        source: PackageSource,
        progress: HostProgress,
        scratch: Path,
        stack: AsyncExitStack,
    ) -> None:
        self._source = source
        self._progress = progress
        self._installer = Installer(source, progress, scratch)
        self._stack = stack
        self._targets: list[Target] = []
        self._clients: dict[str, Client] = {}
        self._states: dict[str, SwarmState] = {}

    @property
    def node_ids(self) -> set[str]:
        return {state.node_id for state in self._states.values()}

    async def inspect(self, hosts: Sequence[RemoteHost], *, may_downgrade: bool) -> None:
        """Check all hosts, and ask each which node it is.

        Hosts on which Shoal is stopped or crashing are upgraded now: the quorum may need them.
        Workers come first, because a quorum would move the tasks of those that stay stopped.
        """
        check = partial(self._check, may_downgrade=may_downgrade)
        self._targets = await self._progress.on_each(hosts, check)
        stopped = [target for target in self._targets if not target.facts.is_running]
        stopped.sort(key=lambda target: target.facts.has_store)
        await self._deliver(stopped, keepers=[])
        for target in stopped:
            with self._progress.about(target.name):
                if target.facts.crash and self._installer.is_installed(target):
                    raise FailedPrecondition(
                        f"{target.facts.crash}. To install another build, give --package."
                    )
                await self._installer.switch(target)
        for target in self._targets:
            self._clients[target.name] = await self._stack.enter_async_context(
                target.host.api()
            )
        await self._progress.on_each(self._targets, self._identify)

    def own_manager(self) -> Client | None:
        """Return a manager among the hosts, if possible one that has a quorum."""
        managers = [name for name, state in self._states.items() if state.control_available]
        managers.sort(key=lambda name: not self._states[name].cluster.id)
        return self._clients[managers[0]] if managers else None

    async def run(self, manager: Client) -> None:
        """Upgrade the hosts that need it. Stop at the first that does not become healthy."""
        started = {
            self._states[t.name].node_id for t in self._targets if not t.facts.is_running
        }
        if started:
            await wait_while(partial(_unhealthy, manager, started), _HEALTH_SECONDS, _REMEDY)
            nodes = await Follower().ask(_read_nodes, manager)
        else:  # nothing has changed yet, and a worker or a locked manager would never answer
            nodes = await _read_nodes(manager)
        targets = self._by_node_id(nodes, manager)
        chosen = [node for node in nodes if node.id in targets]
        outdated = {key for key, target in targets.items() if not await self._runs(target)}
        check_quorum(nodes, outdated)
        await _save_destinations(manager, chosen, targets)
        await self._deliver(
            self._targets, keepers=[targets[node.id] for node in chosen if node.is_manager]
        )
        begun = {key for key, target in targets.items() if target.has_build}
        for node in upgrade_order(chosen, begun):
            target = targets[node.id]
            with self._progress.about(target.name):
                if node.id in outdated:
                    await self._installer.switch(target)
                await self._await_health(manager, node.id, target)
                await self._installer.prune(target)
            state = "Upgraded" if node.id in outdated else "Current"
            self._progress.done(target.name, state, f"Shoal {self._source.version}")

    async def _check(self, host: RemoteHost, *, may_downgrade: bool) -> Target:
        self._progress.step(host.name, "Checking")
        facts = await read_facts(host)
        if not facts.is_running and not facts.has_node_identity:
            raise FailedPrecondition(_NOT_A_NODE)
        if not may_downgrade:
            check_no_downgrade(facts.shoal_version, self._source.version)
        target = await self._installer.survey(host, facts)
        if not self._installer.is_installed(target):
            for objection in system_objections(host.name, facts):
                raise FailedPrecondition(objection.text)
            await self._check_step(host, facts)
        self._progress.step(host.name, "Checked", f"has Shoal {facts.shoal_version}")
        return target

    async def _check_step(self, host: RemoteHost, facts: HostFacts) -> None:
        """Raise if the host would refuse the version.

        A version that is too old does not know that a stopped host may skip versions. The new
        package makes the whole check before it switches.
        """
        wanted = Release(self._source.version, self._source.oldest)
        if facts.shoal_version and is_too_old(facts.shoal_version):
            if facts.is_running:
                check_none_too_old({host.name: facts.shoal_version}, wanted)
            return
        answer = await host.attempt(check_command(wanted), as_root=True)
        if answer.status == REFUSED_STATUS:
            raise FailedPrecondition(printable(answer.errors.removeprefix("shoal: ")))

    async def _identify(self, target: Target) -> None:
        async def obstacle() -> str:
            state = await swarm_state(self._clients[target.name])
            self._states[target.name] = state
            if state.local_node_state == "locked":
                raise FailedPrecondition("it is locked: run `docker swarm unlock` there")
            is_starting = not state.node_id and not target.facts.is_running
            return "it has not resumed its membership" if is_starting else ""

        await wait_while(obstacle, _HEALTH_SECONDS, _REMEDY)

    def _by_node_id(self, nodes: Sequence[ClusterNode], manager: Client) -> dict[str, Target]:
        found: dict[str, Target] = {}
        for target in self._targets:
            node_id = self._states[target.name].node_id
            with self._progress.about(target.name):
                if not node_id:
                    raise FailedPrecondition(_NOT_A_NODE)
                if all(node.id != node_id for node in nodes):
                    raise FailedPrecondition(f"it is not in the cluster of {manager.url}")
                if node_id in found:
                    raise FailedPrecondition(f"it is the same host as {found[node_id].name}")
            found[node_id] = target
        return found

    async def _deliver(self, targets: Sequence[Target], keepers: Sequence[Target]) -> None:
        outdated = [target for target in targets if not self._installer.is_installed(target)]
        await self._installer.deliver(outdated, keepers)

    async def _runs(self, target: Target) -> bool:
        """Whether the host has the build, and its daemons were started from it."""
        if not self._installer.is_installed(target):
            return False
        try:
            async with answer_within(target.name):
                path = HOST_PACKAGE_LIST.path()
                running = await self._clients[target.name].get(path, HostPackages)
        except Unavailable:
            return False
        if target.status:
            return running.source == self._source.digest
        return running.version == self._source.version

    async def _await_health(self, manager: Client, node_id: str, target: Target) -> None:
        async def obstacle() -> str:
            await check_not_failed(target.host)
            reason = "the new version is not running"
            if await self._runs(target):
                reason = await _unhealthy(manager, {node_id})
            if reason:
                self._progress.step(target.name, "Waiting", reason)
            return reason

        await wait_while(obstacle, _HEALTH_SECONDS, _REMEDY)


async def _unhealthy(manager: Client, node_ids: set[str]) -> str:
    nodes = await _read_nodes(manager)
    names = (node.name for node in nodes if node.id in node_ids and not node.is_healthy)
    return next((f"node {name} is not ready" for name in names), "")


async def _read_nodes(manager: Client) -> list[ClusterNode]:
    try:
        async with answer_within(manager.url):
            listed = await list_nodes(manager)
            status = await manager.get(UPGRADE_STATUS.path(), UpgradeStatus)
    except NotFound as error:
        raise FailedPrecondition(
            f"{manager.url} is not a manager of a supported version. Name one with -H. If the"
            f" cluster is older, {WAYS_TO_UPGRADE}."
        ) from error
    ready = {node.id for node in listed if node.is_ready}
    leaders = {node.id for node in listed if node.manager_status and node.manager_status.leader}
    return [
        ClusterNode(
            id=node.id,
            name=printable(node.hostname),
            version=printable(node.version),
            is_ready=node.id in ready,
            is_manager=node.is_manager,
            is_leader=node.id in leaders,
        )
        for node in status.nodes
    ]


async def _saved_destinations(manager: Client) -> list[str]:
    nodes = await _read_nodes(manager)
    cluster_id = (await swarm_state(manager)).cluster.key
    saved = SavedClusters.load(os.environ).of_cluster_id(cluster_id)
    found = [entry.url for node in nodes if saved and (entry := saved.node(node.id))]
    if not found:
        raise FailedPrecondition(
            f"this machine has no SSH destination for {', '.join(node.name for node in nodes)}."
            " Name the hosts: `shoal cluster upgrade USER@HOST...`"
        )
    return [url if "%" in url else url.removeprefix("ssh://") for url in found]


async def _save_destinations(
    manager: Client, nodes: Sequence[ClusterNode], targets: dict[str, Target]
) -> None:
    """Add the destinations that a saved cluster lacks, for the next upgrade."""
    cluster_id = (await Follower().ask(swarm_state, manager)).cluster.key
    saved = SavedClusters.load(os.environ).of_cluster_id(cluster_id)
    # COMPAT(stored 0.3): A cluster of 0.3 does not know its name.
    if saved:
        await store_name(manager, saved.name)
    for node in nodes:
        if saved and not saved.node(node.id):
            url = targets[node.id].host.endpoint.url
            new = SavedNode(
                node_id=node.id, name=node.name, url=url, is_manager=node.is_manager
            )
            update_cluster(cluster_id, partial(SavedCluster.put, node=new))


async def _conclude(
    manager: Client, version: str, upgraded: set[str], arguments: argparse.Namespace
) -> int:
    """List the nodes that are left; if there are none, finish the upgrade."""
    ask = Follower().ask  # the last host's restart may have caused an election
    others = [node for node in await ask(_read_nodes, manager) if node.id not in upgraded]
    if left := [node for node in others if node.version != version]:
        names = ", ".join(f"{node.name} ({node.version or 'no answer'})" for node in left)
        text = f"Not upgraded yet: {names}. Run `shoal cluster upgrade USER@HOST...` for them."
        if not arguments.hosts:
            raise FailedPrecondition(f"some nodes have no saved SSH destination.\n{text}")
        print(text)
        return 0
    if others:
        print(f"Left unchanged: {', '.join(node.name for node in others)}.")
    print(f"All nodes run Shoal {version}.", flush=True)
    print_upgrade_hint(await ask(manager.get, INGRESS_STATUS.path(), IngressStatus))
    status = await ask(manager.get, UPGRADE_STATUS.path(), UpgradeStatus)
    for obstacle in status.obstacles:
        print(f"The store's format cannot be raised yet: {printable(obstacle)}.")
    if status.rises_to is None:
        return 0
    warning = (
        f"`shoal upgrade finish` raises the store's format to {status.rises_to.text}. After"
        " that, managers cannot be downgraded."
    )
    if not arguments.yes and not await _is_confirmed(warning):
        return 0
    await finish_upgrade(manager)
    return 0


async def _is_confirmed(warning: str) -> bool:
    if not has_terminal():
        print(f"{warning} Run it, or pass --yes.")
        return False
    try:
        await confirm([warning], "Finish the upgrade now?")
    except ClusterError:
        return False
    return True
