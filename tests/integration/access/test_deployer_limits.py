"""Deployers cannot use a privileged service's routes, networks or volume passwords."""

from typing import Any

import pytest

from tests.integration.access.port import Port
from tests.integration.access.test_roles import BIND, IMAGE, service

HOST, APP, HTTP = "shoal.ingress.host", "com.docker.stack.namespace", "traefik.http"
ADMIN_LABELS = {
    APP: "ops",
    HOST: "ops.test:80,*.tools.test:80",
    f"{HTTP}.routers.r.middlewares": "login,sso",
    f"{HTTP}.middlewares.sso.forwardauth.address": "http://auth:9091",
    f"{HTTP}.services.console.loadbalancer.server.port": "80",
}
LOGIN = {f"{HTTP}.middlewares.login.ipallowlist.sourcerange": "10.0.0.0/8"}
OWN_ROUTER = {f"{HTTP}.routers.own.rule": "Host(`own.test`)"}
SHARE = {"Name": "local", "Options": {"type": "cifs", "o": "username=me,password=hush"}}
MOUNTS = [
    {
        "Type": "volume",
        "Source": "nas",
        "Target": "/n",
        "VolumeOptions": {"DriverConfig": SHARE},
    }
]


def named(name: str, labels: dict[str, str], **container: Any) -> dict[str, Any]:
    return service(**container) | {"Name": name, "Labels": labels}


async def test_deployer_labels_cannot_take_over_routes_of_privileged_service(
    port: Port,
) -> None:
    await port.as_root("POST /services/create", named("auth", LOGIN, Mounts=BIND))
    await port.as_root("POST /services/create", named("ops_admin", ADMIN_LABELS, Mounts=BIND))
    deployer = await port.certificate("deployer")
    for name, labels in (
        ("path", {APP: "ops", HOST: "ops.test/login"}),
        ("wildcard", {HOST: "db.tools.test:80"}),
        ("any-domain", {APP: "ops", f"{HTTP}.routers.all.rule": "PathPrefix(`/`)"}),
        ("middleware", {APP: "ops", f"{HTTP}.middlewares.login.compress": "true"}),
        ("backend", OWN_ROUTER | {f"{HTTP}.routers.own.service": "console"}),
        ("ops_auth", {}),
    ):
        status, answer = await port.ask("POST /services/create", deployer, named(name, labels))
        assert status == 403, name
        assert "service ops_admin, which has the host mount /srv" in answer["message"]
    for name, labels in (
        ("ops_blog", {APP: "ops", HOST: "blog.test:80"}),
        ("shop_web", {APP: "shop", f"{HTTP}.middlewares.login.compress": "true"}),
        ("uses-login", OWN_ROUTER | {f"{HTTP}.routers.own.middlewares": "login"}),
    ):
        assert (await port.ask("POST /services/create", deployer, named(name, labels)))[
            0
        ] == 201


async def test_deployer_can_update_but_not_reroute_a_shared_domain(port: Port) -> None:
    await port.as_root("POST /services/create", named("a", {HOST: "a.test/admin"}, Mounts=BIND))
    await port.as_root("POST /services/create", named("web", {HOST: "a.test"}))
    deployer = await port.certificate("deployer")
    for host, status in (("a.test", 200), ("a.test:81", 200), ("a.test/admin/login", 403)):
        version = (await port.root.get("/services/web"))["Version"]["Index"]
        route, spec = f"POST /services/web/update?version={version}", named("web", {HOST: host})
        assert (await port.ask(route, deployer, spec))[0] == status


async def test_deployers_see_no_volume_driver_options(port: Port) -> None:
    spec = named("shop_web", {APP: "shop"}, Mounts=MOUNTS, Env=["MODE=visible"])
    await port.as_root("POST /services/create", spec)
    await port.as_root(
        "POST /shoal/v1/services/shop_web/change?confirmed=volume-shared", {"Replicas": 2}
    )
    deployer, admin = await port.certificate("deployer"), await port.certificate("admin")
    for path in (
        "/services",
        "/services/shop_web",
        "/shoal/v1/services/shop_web/source",
        "/shoal/v1/services/shop_web/source?version=previous",
        "/shoal/v1/services/shop_web/versions/1/preview",
        "/shoal/v1/apps/shop/source",
        "/shoal/v1/apps/shop/source?version=1",
    ):
        assert "hush" in str(await port.ask(f"GET {path}", admin)), path
        seen = str(await port.ask(f"GET {path}", deployer))
        assert ("hush" in seen, "visible" in seen) == (False, True), path


async def test_deployers_do_not_get_a_compose_file_with_driver_options(port: Port) -> None:
    await port.as_root("POST /services/create", service())
    path = "/shoal/v1/services/web/source"
    text = (await port.root.get(path))["Text"] + "volumes: {a: {driver_opts: {o: hush}}}\n"
    await port.as_root(f"POST {path}", {"Text": text})
    assert "hush" in str(await port.root.get(path))
    status, source = await port.ask(f"GET {path}", await port.certificate("deployer"))
    assert (status, IMAGE.partition("@")[0] in source["Text"]) == (200, True)
    assert "hush" not in str(source)


@pytest.mark.parametrize("driver", ["macvlan", "ipvlan"])
async def test_deployers_do_not_join_a_network_on_a_host_interface(
    port: Port, driver: str
) -> None:
    await port.as_root(
        "POST /networks/create",
        {"Name": "lan", "Driver": driver, "Scope": "swarm", "Options": {"parent": "eth0"}},
    )
    spec = service()
    spec["TaskTemplate"]["Networks"] = [{"Target": "lan"}]
    status, answer = await port.ask(
        "POST /services/create", await port.certificate("deployer"), spec
    )
    assert (status, f"the {driver} network lan" in answer.get("message", "")) == (403, True)


async def test_deployer_domain_does_not_enable_the_ingress(port: Port) -> None:
    stopped = {"Mode": {"Replicated": {"Replicas": 0}}}
    await port.as_root("POST /services/create", named("web", {HOST: "a.test:80"}) | stopped)
    url, deployer = (
        f"{port.url}/shoal/v1/services/web/verify",
        await port.certificate("deployer"),
    )
    async with port.http.post(url, ssl=deployer) as answer:
        assert "an admin must run `shoal ingress on`" in await answer.text()
    assert not (await port.root.get("/shoal/v1/ingress"))["Configured"]


async def test_deployer_s_new_spec_for_one_service_is_checked(port: Port) -> None:
    deployer = await port.certificate("deployer")
    bind = [{"Type": "bind", "Source": "/srv", "Target": "/srv"}]
    for name, labels in (("shop_web", {APP: "shop"}), ("single", {})):
        await port.as_root("POST /services/create", named(name, labels))
        route = f"POST /shoal/v1/services/{name}/spec?base=1"
        assert (await port.ask(route, deployer, named(name, labels, Mounts=bind)))[0] == 403
        for status in (204, 409):
            assert (await port.ask(route, deployer, named(name, labels, Env=["A=b"])))[
                0
            ] == status


async def test_dockerenv_label_is_no_privilege(port: Port) -> None:
    deployer = await port.certificate("deployer")
    for name, label, expected in (
        ("a", "shoal.dockerenv", 201),
        ("b", "shoal.api-socket", 403),
    ):
        spec = named(name, {}, Labels={label: "true"})
        status, answer = await port.ask("POST /services/create", deployer, spec)
        assert status == expected, answer
