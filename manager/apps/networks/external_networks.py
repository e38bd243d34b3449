"""Explains how to replace an external network that exists only on one node."""

from collections.abc import Iterator, Mapping
from shlex import join

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.compose.app_spec import AppSpec, references_of
from manager.cluster_objects.lookup import visible_networks
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http import body
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import first_names
from shoal.model.services.endpoint_options import fixed_addresses
from shoal.model.spec.network import IPAM, PREDEFINED_IDS, NetworkSpec
from shoal.model.validate.macvlan_ipvlan import parent_of
from shoal.model.validate.network import PREDEFINED

_SECONDS = 5.0
_NAMED = 5
_IPVLAN_MODE = "ipvlan_mode"


async def check_external_networks(view: View, app: AppSpec, ask: AskAgent) -> None:
    """Raise `InvalidArgument` if a node has a network that the app needs and the cluster lacks.

    The plan refuses the other missing networks. Only admins learn the node and the settings.
    """
    known = {network.name for network in visible_networks(view)}
    known |= {network.name for network in app.networks}
    missing = {
        name
        for service in app.services.values()
        for kind, name in references_of(service.spec)
        if kind == "network"
    }.difference(known, PREDEFINED, PREDEFINED_IDS.values())
    if not missing:
        return
    nodes = sorted((n for n in view.nodes() if counts_as_ready(view, n)), key=lambda n: n.name)
    queries = NodeQueries(ask, _SECONDS)
    answers = await run_all(
        queries.read_or_none(node.id, "/networks", list[dict[str, object]]) for node in nodes
    )
    local: dict[str, dict[str, NetworkSpec]] = {}
    for node, networks in zip(nodes, answers, strict=True):
        for listed in networks or ():
            if listed.get("Name") in missing and listed.get("Scope") == "local":
                network = body.convert(listed, NetworkSpec)
                local.setdefault(network.name, {})[node.name] = network
    if local:
        raise InvalidArgument.listing(
            [_advice(app, name, local[name]) for name in sorted(local)]
        )


def _advice(app: AppSpec, name: str, by_node: Mapping[str, NetworkSpec]) -> str:
    if caller_is_limited():
        return (
            f"network {name} is a local network of a node, and services need a network of the"
            " cluster. Ask an admin to replace it: when an admin runs `shoal deploy --dry-run`"
            " for this project, it prints the commands"
        )
    nodes, network = first_names(list(by_node), _NAMED), next(iter(by_node.values()))
    templates = (service.spec.task_template for service in app.services.values())
    if not (parent_of(network) or any(fixed_addresses(one, name) for one in templates)):
        network = replace(network, ipam=IPAM())  # another node may use that subnet
    create = join(["docker", "network", "create", *_flags(network), name])
    is_routed = network.options.get(_IPVLAN_MODE, "l2") != "l2"
    mode = ". The new network has ipvlan_mode l2: no other spans nodes" if is_routed else ""
    return (
        f"network {name} is a local {network.driver} network of {nodes}, and services need a"
        f" network of the cluster. On {nodes}, run `{join(['docker', 'network', 'rm', name])}`."
        f" Then run `{create}` on a manager, and deploy again. If containers use the network,"
        " run `docker network disconnect` for each one first, and `docker network connect`"
        f" afterwards{mode}"
    )


def _flags(network: NetworkSpec) -> Iterator[str]:
    """Yield the flags for a cluster network with the settings of a local one."""
    if parent_of(network):
        yield from ("-d", network.driver, "--scope", "swarm")
        for name, value in sorted(network.options.items()):
            yield from ("-o", f"{name}={value}") if name != _IPVLAN_MODE else ()
    else:
        yield from ("-d", "overlay")
    yield "--attachable"
    yield from ("--internal",) if network.internal else ()
    yield from ("--ipv6",) if network.enable_ipv6 else ()
    for pool in network.ipam.config:
        settings = {"subnet": pool.subnet, "gateway": pool.gateway, "ip-range": pool.ip_range}
        yield from (f"--{flag}={value}" for flag, value in settings.items() if value)
        yield from (f"--aux-address={n}={ip}" for n, ip in pool.auxiliary_addresses.items())
