"""`shoal dashboard --domain`: serves the dashboard on a domain of its own."""

from shoal.cli.apps.progress.display import open_display, say
from shoal.cli.apps.registry_logins import credentials_for_domain
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.client.api import Client
from shoal.cli.client.follower import on_interrupt
from shoal.common.deploy_checks.https import await_certificates
from shoal.common.deploy_checks.ingress_switch import await_traefik
from shoal.model.api.apps.domains import DashboardDomainRequest, DnsState, DomainList
from shoal.model.api.routes.shoal_routes import DASHBOARD_DOMAIN_REMOVE, DASHBOARD_DOMAIN_SET


async def set_domain(client: Client, domain: str, email: str) -> None:
    """Set the domain, and wait for the ingress and the certificate."""
    logins = await credentials_for_domain(client, say)
    request = DashboardDomainRequest(domain=domain, email=email, credentials=logins)
    found = await client.call("PUT", DASHBOARD_DOMAIN_SET.path(), DomainList, body=request)
    (row,), cluster = found.domains, RemoteCluster(client)
    title = f"Serving the dashboard at {row.url}"
    with on_interrupt(cluster.follower.hint), open_display(title, "auto") as display:
        if row.dns.state is not DnsState.OK:
            display.note(row.dns.message)
        await await_traefik(cluster, await cluster.ingress())
        await await_certificates(cluster, {row.name}, display)


async def remove_domain(client: Client) -> None:
    await client.send("DELETE", DASHBOARD_DOMAIN_REMOVE.path())
    say("The dashboard has no domain of its own now.")
