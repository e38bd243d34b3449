"""What still points to the old hosts after a restore: this machine, tokens, webhooks, DNS."""

from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.host_info import HostInfo, host_info
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, update_cluster
from shoal.cli.client.selection import readable_clusters
from shoal.cli.ingress.floating_ip import floating_status
from shoal.common.error_text import printable
from shoal.model.api.apps.git_sources import SourceStatus
from shoal.model.api.routes.git_routes import SOURCE_LIST
from shoal.model.api.routes.shoal_routes import INGRESS_STATUS, TOKEN_LIST
from shoal.model.api.tokens import TokenStatus
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.ingress.api import IngressStatus
from shoal.model.ingress.dns_records import answering_name
from shoal.model.ingress.floating_ip import FloatingIPStatus

_NAMED = 20


async def conclude_restore(client: Client) -> None:
    """Save the restored host, and print what is left to do. The restore has succeeded."""
    steps = {
        "Run `shoal cluster connect USER@HOST` for this host": _save_host,
        "Check `shoal token ls` for tokens of the old managers": about_tokens,
        "Check the webhook URLs of `shoal git ls APP`": about_webhooks,
        "Check the DNS records against `shoal ingress status`": _about_dns,
    }
    lines = []
    for fallback, step in steps.items():
        try:
            lines += await Follower().ask(step, client)
        except ClusterError as error:
            lines.append(f"{fallback} ({error}).")
    if lines:
        print("\nLeft to do:", *(f"- {printable(line)}" for line in lines), sep="\n")


async def about_tokens(client: Client) -> list[str]:
    """Name the tokens, which contain the addresses that the managers had at their creation."""
    if not (tokens := await client.get(TOKEN_LIST.path(), list[TokenStatus])):
        return []
    advice = (
        "Tokens contain the old managers' addresses. Unless one of those leads to a manager"
        f" again, replace {first_names([token.name for token in tokens], _NAMED)} with `shoal"
        " token rm` and `shoal token create`, and update SHOAL_TOKEN in CI."
    )
    return [advice]


async def _save_host(client: Client) -> list[str]:
    info = await host_info(client)
    if not info.swarm.cluster.id:
        raise Unavailable(f"its manager does not respond: {info.swarm.error}")
    cluster = readable_clusters().of_cluster_id(info.swarm.cluster.key)
    connect = "run `shoal cluster connect USER@HOST` for this host"
    if cluster is None or not client.url.lower().startswith("ssh://"):
        return [f"On each machine that has saved this cluster, {connect}."]
    update_cluster(cluster.id, partial(_put_first, info, client.url))
    print(printable(f"The saved cluster {cluster.name} now uses {client.url}."))
    return [f"On other machines that have saved this cluster, {connect}."]


def _put_first(info: HostInfo, url: str, cluster: SavedCluster) -> None:
    """Keep the other hosts as workers: they may return, and the next command drops the rest."""
    node = SavedNode(node_id=info.swarm.node_id, name=info.name, url=url, is_manager=True)
    cluster.put(node)
    for other in cluster.nodes:
        other.is_manager = other is node
    cluster.nodes.sort(key=lambda other: other is not node)
    cluster.learned, cluster.stamp = [], ""


async def about_webhooks(client: Client) -> list[str]:
    """Name the git sources whose webhook URL has a manager's address instead of a domain."""
    apps = [s.app for s in await client.get(SOURCE_LIST.path(), list[SourceStatus])]
    if not apps:
        return []
    advice = (
        "A git webhook's URL contains an old manager's address, unless it has the dashboard's"
        f" domain. If you use one for {first_names(apps, _NAMED)}, give the git server the URL"
        " that `shoal git ls APP` prints now; until then, a push is found within a minute."
    )
    return [advice]


async def _about_dns(client: Client) -> list[str]:
    ingress = await client.get(INGRESS_STATUS.path(), IngressStatus)
    return about_dns(ingress, await floating_status(client))


def about_dns(ingress: IngressStatus, floating: FloatingIPStatus) -> list[str]:
    """Say where visitors must be sent now. Records that Shoal manages need no change."""
    urls = (route.url.partition("://")[2] for route in ingress.routes)
    served = {url.partition("/")[0] for url in urls} - {""}
    domains = sorted(name for name in served if not answering_name(name, ingress.dns_names))
    if not domains:
        return []
    hosts = [host for host in ingress.hosts if host.state != "down"]
    live = ", ".join(address for host in hosts for address in host.public_addresses)
    target = live or "the addresses that `shoal ingress status` shows"
    subject = f"the DNS records of {first_names(domains, _NAMED)}"
    if ingress.proxies.has_proxies:
        subject = "your load balancer, CDN or tunnel"
    if not floating.address:
        return [f"Point {subject} to {target}."]
    state = "is kept"
    if floating.is_paused or floating.is_restored:
        state = "returns with " + (
            "the take-over" if floating.is_paused else "`shoal ingress on`"
        )
    advice = (
        f"The floating IP {floating.address} {state}, so visitors need no DNS change. Only if"
        f" the new hosts are in another network, point {subject} to {target}."
    )
    return [advice]
