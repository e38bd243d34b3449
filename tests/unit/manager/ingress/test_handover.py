"""Routes that a deploy or rollback moves between the services of an app."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.ingress.backends import routed_ports
from manager.ingress.delivery import IngressDelivery
from manager.ingress.domain_ownership import names_for_certificates
from manager.ingress.handover import holds_route
from manager.ingress.handover_records import end_handovers
from manager.ingress.routing_table import routing_table
from manager.ingress.traefik_service import proxy_tasks
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.assignment import Assignments
from shoal.model.ingress.delivery import ROUTING_ID, Routing
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.states import TaskState
from tests.controllers import run_controller
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, turn_on_ingress, with_canaries

NO_CANARY = CanaryOptions(skip=True)
A, B, API = "a.test", "b.test", "a.test/api"


def site(image: str = "one", domain: str = A, **more: Any) -> dict[str, Any]:
    return {"image": image, "x-shoal-domain": f"{domain}:80", **more}


def labelled(image: str, rule: str, **labels: str) -> dict[str, Any]:
    http = {"routers.main.rule": rule, "services.main.loadbalancer.server.port": "80"}
    http |= {key.replace("_", "."): value for key, value in labels.items()}
    return {"image": image, "labels": {f"traefik.http.{k}": v for k, v in http.items()}}


def matches(rule: str, url: str) -> bool:
    """Evaluate a rule as Traefik does."""
    host, slash, path = url.partition("/")
    path = slash + path or "/"
    matchers = {
        "Host": host.__eq__,
        "HostRegexp": lambda pattern: bool(re.search(pattern, host)),
        "Path": path.__eq__,
        "PathPrefix": path.startswith,
    }
    text = re.sub(r"(\w+)\(`([^`]*)`\)", lambda m: str(matchers[m[1]](m[2])), rule)
    return eval(text.replace("&&", "and").replace("||", "or").replace("!", "not "))


class Visitors:
    """Notes who answers some URLs after each change, by the routes that a node gets."""

    def __init__(self, shop: AppCluster) -> None:
        self.shop = shop
        self._delivery = IngressDelivery(shop.memory, shop.manager.operations.sealer)
        self.seen: dict[str, list[str]] = {}
        report = shop.report

        async def report_with_address(task, status, delay=0):
            await report(task, replace(status, addresses=(task.id,)), delay)

        shop.report = report_with_address
        shop.memory.listen(self._on_events)

    def watch(self, *urls: str) -> None:
        self.seen = {url: [self.answer(url)] for url in urls}

    def _on_events(self, events) -> None:
        for event in events:
            self._delivery.note(event)
        for url, answers in self.seen.items():
            if (answer := self.answer(url)) != answers[-1]:
                answers.append(answer)

    def routes(self) -> dict[str, Any]:
        node = next(task.node_id for task in proxy_tasks(self.shop.memory))
        secrets = self._delivery.added_to(Assignments(), node).secrets
        return msgspec.json.decode(secrets[ROUTING_ID].data, type=Routing).http

    def router(self, url: str) -> dict[str, Any] | None:
        routers = self.routes()["routers"].values()
        found = (r for r in routers if "tls" in r and matches(r["rule"], url))
        return max(found, key=lambda router: router["priority"], default=None)

    def answer(self, url: str) -> str:
        """Return the services whose tasks get the request, or the ingress's status."""
        if (router := self.router(url)) is None:
            return "404"
        if "service" not in router:  # a split between two versions of one service
            return self.seen[url][-1]
        servers = self.routes()["services"][router["service"]]["loadBalancer"].get(
            "servers", ()
        )
        tasks = (self.shop.memory.task(re.split("[/:]+", s["url"])[1]) for s in servers)
        names = {task.service_spec.name.removeprefix(f"{APP}_") for task in tasks}
        return "+".join(sorted(names)) or "503"

    async def deploy(self, services: dict[str, Any], /, **options: Any) -> bool:
        document = project(**services)
        return (await self.shop.deploy(document, canary=NO_CANARY, **options)).succeeded

    async def begin(self, services: dict[str, Any], *urls: str) -> None:
        assert await self.deploy(services)
        self.watch(*urls or (A,))


def visited(test: Callable[[Visitors], Awaitable[None]]) -> Callable[[], None]:
    async def run(shop: AppCluster) -> None:
        await turn_on_ingress(shop.manager)
        await asyncio.sleep(5)

        def build(context):
            return lambda: end_handovers(shop.memory, context.commit)

        controller = run_controller("route handovers", shop.manager.kv, shop.memory, build)
        async with asyncio.TaskGroup() as group:
            ending = group.create_task(controller)
            await test(Visitors(shop))
            ending.cancel()

    return simulated(run)


@visited
async def test_renamed_service_takes_the_domain_from_its_orphan(visitors: Visitors) -> None:
    await visitors.begin({"web": site()})
    assert await visitors.deploy({"site": site("slow")})
    assert visitors.seen == {A: ["web", "site"]}
    assert not routing_table(visitors.shop.memory).problems
    assert await visitors.deploy({"site": site("two")})
    assert visitors.seen == {A: ["web", "site"]}


@visited
async def test_rollbacks_move_the_domain_back_and_forth(visitors: Visitors) -> None:
    await visitors.begin({"web": site()})
    assert await visitors.deploy({"site": site("two")})
    assert (await visitors.shop.rollback(1)).succeeded
    assert (await visitors.shop.rollback(2)).succeeded
    assert visitors.seen == {A: ["web", "site", "web", "site"]}


@visited
async def test_orphan_with_equal_traefik_labels_shares_no_requests(visitors: Visitors) -> None:
    await visitors.begin({"web": labelled("one", f"Host(`{A}`)", routers_main_tls="true")})
    assert await visitors.deploy(
        {"site": labelled("slow", f"Host(`{A}`)", routers_main_tls="true")}
    )
    assert visitors.seen == {A: ["web", "site"]}


@visited
async def test_orphan_keeps_the_domain_that_nobody_takes(visitors: Visitors) -> None:
    rule = f"Host(`{A}`) || Host(`{B}`)"
    await visitors.begin({"web": labelled("one", rule, routers_main_tls="true")}, A, B)
    assert await visitors.deploy({"site": site("slow")})
    assert visitors.seen == {A: ["web", "site"], B: ["web"]}


@visited
async def test_service_keeps_a_dropped_domain_until_its_successor_is_ready(
    visitors: Visitors,
) -> None:
    shop = visitors.shop
    await visitors.begin({"web": site()})
    edge = site("slow") | after("slow", "web")
    deploying = shop.start(visitors.deploy({"web": "one", "edge": edge}))
    await asyncio.sleep(10)
    assert not shop.running("edge")
    assert A in names_for_certificates(shop.memory)
    assert holds_route(shop.memory, shop.service("web"))
    assert await deploying
    assert not holds_route(shop.memory, shop.service("web"))
    assert visitors.seen == {A: ["web", "edge"]}
    await asyncio.sleep(1)
    assert not shop.memory.all_keyed(AppRoutes)


@visited
async def test_old_route_stays_after_a_failure_until_the_correction(visitors: Visitors) -> None:
    shop = visitors.shop
    await visitors.begin({"web": site()})
    assert not await visitors.deploy({"web": "one", "edge": site("not-listening")})
    (problem,) = routing_table(shop.memory).problems
    assert problem.message.startswith(f"it keeps {A}, because {APP}_edge is not ready")
    (waiting,) = shop.memory.tasks_of_service(shop.service("edge").id)
    assert routed_ports(shop.memory, waiting).in_update  # so its agent never gives up the wait
    assert await visitors.deploy({"web": "one", "edge": site("slow")})
    assert visitors.seen == {A: ["web", "edge"]}


@visited
async def test_rollback_after_a_failure_never_routes_to_the_failed_service(
    visitors: Visitors,
) -> None:
    await visitors.begin({"web": site(), "edge": "one"})
    assert not await visitors.deploy({"web": "one", "edge": site("hung")}, timeout=20)
    assert (await visitors.shop.rollback(1)).succeeded
    await asyncio.sleep(1)
    assert visitors.seen == {A: ["web"]}
    assert not visitors.shop.memory.all_keyed(AppRoutes)


@visited
async def test_route_returns_from_a_successor_that_keeps_crashing(visitors: Visitors) -> None:
    await visitors.begin({"web": site()})
    assert not await visitors.deploy({"web": "one", "edge": site("crash")})
    assert set(visitors.seen[A]) == {"web", "edge"}
    visitors.watch(A)
    await asyncio.sleep(120)
    assert visitors.seen == {A: ["web"]}


@visited
async def test_kept_route_outlives_a_deploy_of_another_service(visitors: Visitors) -> None:
    await visitors.begin({"web": site(), "db": "one"})
    services = {"web": "one", "db": "hung", "edge": site() | after("one", "db")}
    assert not await visitors.deploy(services, timeout=20)
    assert await visitors.deploy(services | {"db": "two"}, services=("db",))
    assert visitors.seen == {A: ["web"]}
    assert await visitors.deploy({"web": "one", "db": "two"})
    assert visitors.seen == {A: ["web", "404"]}


@visited
async def test_domain_moves_to_an_existing_service_after_its_update(visitors: Visitors) -> None:
    shop = visitors.shop
    await visitors.begin({"next": "one", "web": site()})
    deploying = shop.start(visitors.deploy({"next": site("slow"), "web": "one"}))
    await asyncio.sleep(20)
    assert visitors.seen == {A: ["web"]}
    assert await deploying
    assert visitors.seen == {A: ["web", "next"]}


@visited
async def test_domain_stays_with_a_service_that_was_rolled_back(visitors: Visitors) -> None:
    await visitors.begin({"next": "one", "web": site()})
    assert not await visitors.deploy({"next": site(), "web": "hung"}, timeout=20)
    assert visitors.answer(A) == "web"
    assert set(visitors.seen[A]) <= {"web", "next"}


@visited
async def test_two_services_swap_their_domains(visitors: Visitors) -> None:
    await visitors.begin({"x": site(), "y": site(domain=B)}, A, B)
    assert await visitors.deploy({"x": site(domain=B), "y": site("slow")})
    assert visitors.seen == {A: ["x", "y"], B: ["y", "x"]}


@visited
async def test_kept_route_keeps_its_own_login(visitors: Visitors) -> None:
    def guarded(image: str, domain: str, user: str) -> dict[str, Any]:
        return labelled(
            image,
            f"Host(`{domain}`)",
            routers_main_tls="true",
            routers_main_middlewares="login",
            middlewares_login_basicauth_users=f"{user}:hash",
        )

    def users(url: str) -> list[str]:
        login = visitors.router(url)["middlewares"][0]
        return visitors.routes()["middlewares"][login]["basicAuth"]["users"]

    def by_service(service: dict[str, Any]) -> dict[str, Any]:
        return {"image": service["image"], "deploy": {"labels": service["labels"]}}

    await visitors.begin({"x": by_service(guarded("one", A, "ann"))})
    services = {"x": guarded("one", B, "bob"), "y": guarded("hung", A, "ann")}
    assert not await visitors.deploy(
        {k: by_service(s) for k, s in services.items()}, timeout=20
    )
    assert (visitors.answer(A), visitors.answer(B)) == ("x", "x")
    assert (users(A), users(B)) == (["ann:hash"], ["bob:hash"])


@visited
async def test_path_moves_to_a_new_service_and_back(visitors: Visitors) -> None:
    await visitors.begin({"web": site()}, A, API)
    assert await visitors.deploy({"web": site(), "api": site("slow", API)})
    assert visitors.seen == {A: ["web"], API: ["web", "api"]}
    deploying = visitors.shop.start(visitors.deploy({"web": site("slow"), "api": "slow"}))
    await asyncio.sleep(20)
    assert visitors.answer(API) == "api"
    assert await deploying
    assert visitors.seen == {A: ["web"], API: ["web", "api", "web"]}


@visited
async def test_paths_of_one_domain_move_together(visitors: Visitors) -> None:
    await visitors.begin({"web": site()}, A, API)
    assert await visitors.deploy({"front": site(), "api": site("slow", API)})
    assert visitors.seen == {A: ["web", "front"], API: ["web", "api"]}


@visited
async def test_wildcard_answers_until_the_service_of_a_subdomain_is_ready(
    visitors: Visitors,
) -> None:
    web = site(domain="*.a.test")
    await visitors.begin({"web": web}, "x.a.test")
    assert await visitors.deploy({"web": web, "x": site("slow", "x.a.test")})
    assert visitors.seen == {"x.a.test": ["web", "x"]}


@visited
async def test_ordinary_changes_store_no_handover(visitors: Visitors) -> None:
    shop, stored = visitors.shop, []
    shop.memory.listen(lambda _: stored.extend(shop.memory.all_keyed(AppRoutes)))
    await visitors.begin({"web": site()})
    assert await visitors.deploy({"web": site("two"), "other": site(domain=B)})
    assert await visitors.deploy({"web": "two", "other": site(domain=B)})
    assert (visitors.seen, stored) == ({A: ["web", "404"]}, [])
    tasks = shop.memory.tasks_of_service(shop.service("web").id)
    assert sum(task.status.state is TaskState.RUNNING for task in tasks) == 1


@visited
async def test_renamed_service_keeps_its_redirect_until_it_is_removed(
    visitors: Visitors,
) -> None:
    redirected = {"x-shoal-redirect-from": f"www.{A}"}
    await visitors.begin({"web": site(**redirected)})
    assert await visitors.deploy({"site": site("slow", **redirected)}, remove_orphans=True)
    assert visitors.seen == {A: ["web", "site"]}
    assert visitors.shop.memory.service_named(f"{APP}_web") is None


@visited
async def test_deployer_takes_no_route_by_leaving_out_a_privileged_service(
    visitors: Visitors,
) -> None:
    admin = labelled("one", f"Host(`{A}`)", routers_main_tls="true") | {
        "cap_add": ["SYS_ADMIN"]
    }
    await visitors.begin({"admin": admin, "web": site()})
    with acting_as(Caller(kind=CallerKind.PERSON, name="dana", role="deployer")):
        assert await visitors.deploy({"web": site()})
    assert visitors.seen == {A: ["admin"]}
    assert await visitors.deploy({"web": site()})
    assert visitors.seen == {A: ["admin", "web"]}


@with_canaries
async def test_domain_moves_only_when_a_preview_is_promoted(cluster: CanaryCluster) -> None:
    shop, visitors = cluster.shop, Visitors(cluster.shop)
    await asyncio.sleep(5)
    await visitors.begin({"web": site(), "other": site(domain=B)})
    document = project(site=site(), other=site("two", B))
    assert (await shop.deploy(document, canary=CanaryOptions(preview=True))).is_held
    await asyncio.sleep(30)
    assert visitors.seen == {A: ["web"]}
    assert (await cluster.decide("promote")).succeeded
    assert visitors.seen == {A: ["web", "site"]}


@visited
async def test_dropped_service_stays_for_a_route_that_its_spec_has_lost(
    visitors: Visitors,
) -> None:
    web = {"image": "one", "ports": [{"published": 8000, "target": 80}]}
    await visitors.begin({"web": site(**web)})
    assert not await visitors.deploy({"web": web, "edge": site("hung")}, timeout=20)
    assert await visitors.deploy({"edge": site("slow")}, remove_orphans=True)
    assert visitors.seen == {A: ["web", "edge"]}


@visited
async def test_orphan_does_not_get_back_a_domain_that_the_project_drops(
    visitors: Visitors,
) -> None:
    await visitors.begin({"web": site()})
    assert await visitors.deploy({"site": site()})
    assert await visitors.deploy({"site": site(domain=B)})
    assert visitors.seen == {A: ["web", "site", "404"]}


@visited
async def test_rollback_to_a_manual_update_leaves_the_orphan_without_the_domain(
    visitors: Visitors,
) -> None:
    shop = visitors.shop
    await visitors.begin({"web": site()})
    assert await visitors.deploy({"site": site()})
    service = shop.service("site")
    spec = replace(service.spec, labels={**service.spec.labels, "note": "manual"})
    request = ServiceUpdate(spec=spec, version=service.version)
    await shop.manager.operations.services.update(service.id, request)
    await asyncio.sleep(10)
    assert await visitors.deploy({"site": site("two")})
    assert (await shop.rollback(3)).succeeded
    assert visitors.seen == {A: ["web", "site"]}
