"""The rows for problems of DNS records and of the ingress's settings."""

import asyncio
from unittest.mock import patch

from msgspec.structs import replace

from manager.ingress.dns import addresses, controller
from manager.ingress.dns.pauses import SYNC_SECONDS
from manager.ingress.dns.zone_edits import RecordSet
from shoal.model.api.problems import ProblemKind as Kind
from shoal.model.changes import Group, Update
from shoal.model.ingress.dns_records import Lookup
from tests.advice import Table
from tests.simulation.advice.of_apps import service
from tests.simulation.advice.user import User

ROWS = Table()
row = ROWS.row
URL, OTHER_URL = "https://ip.test/", "https://other.test/"
INSECURE = "shoal ingress on --traefik-arg entrypoints.https.forwardedHeaders.insecure=true"


async def publish(user: User) -> None:
    """The nodes of the simulation have no IP addresses, so a URL gives one."""
    for module in (addresses, controller):
        user.at_end.enter_context(patch.object(module, "public_addresses_of", lambda *_: ()))
    user.world.outside.dns.answers[URL] = Lookup("203.0.113.7")
    await user.type("shoal dns connect example.com --provider hetzner", "token")
    await user.type(f"shoal dns add example.com --address-from {URL}")


@row(Kind.ROUTE, "dns/", "shoal dns connect example.com --provider hetzner", stdin="new")
async def expired_token_of_the_dns_provider(user: User):
    await publish(user)
    user.world.outside.dns.expired.add("token")
    await asyncio.sleep(600)


@row(Kind.ROUTE, "dns/", "shoal dns add example.com --take-over", words={"URL": URL})
async def record_that_another_cluster_has_taken(user: User):
    await publish(user)
    owner = "name=example.com cluster=other incarnation=1"
    for record in (
        RecordSet("example.com", "A", ("198.51.100.9",), 60),
        RecordSet("_shoal.example.com", "TXT", (owner,), 60),
    ):
        user.world.outside.dns.zone.sets[record.name, record.kind] = record
    await asyncio.sleep(600)


@row(
    Kind.ROUTE,
    "dns/",
    "Correct the cause at the DNS provider",
    person="Shoal deletes no record that is in the way of its own list of names.",
)
async def alias_in_place_of_the_list_of_names(user: User):
    await publish(user)
    sets, alias = user.world.outside.dns.zone.sets, ("_shoal.example.com", "CNAME")
    sets[alias] = RecordSet(*alias, ("other.test.",), 60)
    await asyncio.sleep(600)

    async def delete_and_wait() -> None:
        del sets[alias]
        await asyncio.sleep(SYNC_SECONDS)

    return delete_and_wait


@row(Kind.ROUTE, "dns/", "example.com --address-from URL", words={"URL": OTHER_URL})
async def url_that_returns_no_address(user: User):
    await publish(user)
    user.world.outside.dns.answers = {OTHER_URL: Lookup("203.0.113.7")}


@row(Kind.ROUTE, "dns/", "shoal dns resume example.com")
async def paused_dns_records(user: User):
    await publish(user)
    await user.type("shoal dns pause")


@row(Kind.ROUTE, "ingress/forged-addresses", "shoal ingress on --traefik-arg ''")
async def ingress_that_believes_all_visitors(user: User):
    await user.type(INSECURE)


@row(
    Kind.ROUTE,
    "ingress/forged-addresses",
    "each VALUE: shoal ingress on --traefik-arg accesslog=true --traefik-arg log.level=VALUE",
    words={"VALUE": "INFO"},
)
async def ingress_that_believes_all_visitors_and_has_other_flags(user: User):
    await user.type(f"{INSECURE} --traefik-arg accesslog=true --traefik-arg log.level=INFO")


@row(Kind.ROUTE, "open-domain/", "shoal app restart")
async def domain_that_0_7_has_stored_without_protection(user: User):
    labels = {
        "traefik.enable": "true",
        "traefik.http.routers.site.rule": "Host(`site.test`)",
        "traefik.http.routers.site.middlewares": "office",
        "traefik.http.middlewares.office.ipallowlist.sourcerange": "192.0.2.0/24",
        "traefik.http.services.site.loadbalancer.server.port": "80",
    }
    web = service(deploy={"labels": labels}, **{"x-shoal-domain": "new.test:80"})
    await user.deploy(web=web)
    stored = user.manager.memory.service_named("shop_web")
    unprotected = Update(replace(stored, inherits_protection=False))
    await user.manager.commit.commit([Group((unprotected,), "as 0.7 stored it")])
