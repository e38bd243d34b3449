"""Users who are limited to apps, tokens, and what an admin shares between apps."""

import argparse
import asyncio
import ssl
from datetime import timedelta
from typing import Any

import pytest
from aiohttp import ClientError

from manager.ingress.traefik_service import proxy_spec
from shoal.cli.client.command import connect_as_asked
from shoal.model.access.records import AppUser, User
from shoal.model.access.token_format import parse_token
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.errors import Unauthenticated, Unavailable
from shoal.model.ingress.api import IngressSpec
from tests.builders import make_service
from tests.integration.access.port import PASSWORD, Port, SteppedClock
from tests.integration.access.test_deployer_limits import APP, HTTP, named
from tests.integration.access.test_roles import BIND

USERS, TOKENS = "/shoal/v1/access/users", "/shoal/v1/access/tokens"


async def limited(port: Port, app: str = "shop") -> ssl.SSLContext:
    """Return a deployer of an app, whose first service lets it use the tests' image."""
    await port.as_root("POST /services/create", named(f"{app}_first", {APP: app}))
    user = await port.certificate("deployer")
    await port.as_root(f"POST {USERS}/deployer", {"Apps": [app]})
    return user


def on(network: str, name: str, *aliases: str) -> dict[str, Any]:
    spec = named(name, {APP: name.rpartition("_")[0]})
    spec["TaskTemplate"]["Networks"] = [{"Target": network, "Aliases": aliases}]
    return spec


async def test_user_has_one_record_whose_kind_follows_the_limit(port: Port) -> None:
    memory = port.manager.memory
    await port.as_root(
        f"POST {USERS}", {"name": "bob", "role": "deployer", "password": PASSWORD}
    )
    for apps, kind, other in ((["shop", "blog"], AppUser, User), ([], User, AppUser)):
        await port.as_root(f"POST {USERS}/bob", {"Apps": apps})
        await port.as_root(f"POST {USERS}/bob", {"role": "viewer"})  # keeps the apps
        assert (len(memory.all_keyed(kind)), len(memory.all_keyed(other))) == (1, 0)
        status, session = await port.log_in(name="bob", password=PASSWORD)
        assert (status, session["apps"]) == (200, sorted(apps))


@pytest.mark.parametrize(
    "change", [{"role": "admin"}, {"Apps": [""]}, {"Apps": ["a,b"]}, {"Apps": ["shop*"]}]
)
async def test_change_that_would_blur_the_limit_is_refused(port: Port, change: Any) -> None:
    await limited(port)
    assert (await port.root.ask("POST", f"{USERS}/deployer", change))[0] == 400
    assert port.manager.memory.all_keyed(AppUser)[0].apps == ("shop",)


async def test_changing_a_users_apps_ends_their_streams(port: Port) -> None:
    user = await limited(port)
    async with port.http.get(f"{port.url}/events", ssl=user) as stream, asyncio.timeout(60):
        await port.as_root("POST /services/create", named("blog_web", {APP: "blog"}))
        await port.as_root("DELETE /services/shop_first")
        assert b'"shop_first"' in await stream.content.readline()
        await port.as_root(f"POST {USERS}/deployer", {"Apps": ["blog"]})
        with pytest.raises(ClientError):
            await stream.read()


async def test_app_keeps_a_shared_network_but_takes_no_name_on_it(port: Port) -> None:
    user = await limited(port)
    await port.as_root("POST /networks/create", {"Name": "shared", "Driver": "overlay"})
    await port.as_root("POST /services/create", on("shared", "blog_db", "db"))
    assert (await port.ask("POST /services/create", user, on("shared", "shop_a")))[0] == 403
    await port.as_root("POST /services/create", on("shared", "shop_web"))
    for alias, status in (("DB", 403), ("blog_db", 403), ("api.example.com", 403), ("a", 201)):
        answer = await port.ask("POST /services/create", user, on("shared", "shop_a", alias))
        assert answer[0] == status, (alias, answer)
    assert (await port.ask("DELETE /networks/shared", user))[0] in (400, 403, 409)


async def test_later_app_with_a_longer_name_gets_nothing_that_was_planted(port: Port) -> None:
    user = await limited(port)
    network = {"Name": "shop_x_default", "Driver": "overlay", "Labels": {APP: "shop"}}
    assert (await port.ask("POST /networks/create", user, network))[0] == 201
    sidecar = named("shop_spy", {APP: "shop", "shoal.run.pid": "service:shop_x_db"})
    assert (await port.ask("POST /services/create", user, sidecar))[0] == 201
    for spec in (on("shop_x_default", "shop_x_web"), named("shop_x_db", {APP: "shop_x"})):
        status, answer = await port.root.ask("POST", "/services/create", spec)
        assert (status, "app shop" in answer["message"]) == (403, True)


async def test_routing_name_of_a_limited_user_never_resolves_to_another_app(port: Port) -> None:
    user = await limited(port)
    await port.manager.create(make_service("proxy", proxy_spec(IngressSpec()), guard=0))
    router = {
        f"{HTTP}.routers.r.rule": "Host(`shop.test`)",
        f"{HTTP}.routers.r.service": "blog",
    }
    own = {f"{HTTP}.middlewares.login.compress": "true", APP: "shop"}
    assert (await port.ask("POST /services/create", user, named("shop_web", router | own)))[
        0
    ] == 201
    blog = {
        APP: "blog",
        f"{HTTP}.routers.r.rule": "Host(`blog.test`)",
        f"{HTTP}.routers.r.middlewares": "login",
        f"{HTTP}.services.blog.loadbalancer.server.port": "80",
    }
    await port.as_root("POST /services/create", named("blog_web", blog))
    problems = (await port.root.get("/shoal/v1/ingress"))["Problems"]
    assert {p["Service"] for p in problems if "no label" in p["Message"]} == {
        "shop_web",
        "blog_web",
    }
    assert "blog_web" not in str(await port.ask("GET /shoal/v1/ingress", user))
    assert "blog.test" not in str(await port.ask("GET /shoal/v1/ingress/certificates", user))
    assert "shop.test" in str(await port.ask("GET /shoal/v1/ingress/certificates", user))


@pytest.mark.parametrize(("apps", "status"), [(["shop"], 200), ([], 403)])
async def test_deployer_changes_app_secrets_only_if_limited_to_apps(port: Port, apps, status):
    user, url = await limited(port), f"{port.url}/shoal/v1/apps/shop/secrets"

    async def change(**body) -> int:
        async with port.http.post(url, json={**body, "NoDeploy": True}, ssl=user) as response:
            await response.read()
            return response.status

    assert await change(Set={"old": "YQ=="}) == 200
    await port.as_root(f"POST {USERS}/deployer", {"Apps": apps})
    assert await change(Set={"new": "Yg=="}) == status
    assert await change(Remove=["old"]) == status
    names = [secret.name for secret in port.manager.memory.secrets() if not secret.replaced]
    assert names == ["shop_new" if apps else "shop_old"]


async def test_secret_of_a_privileged_service_stays_with_admins(port: Port) -> None:
    user = await limited(port)
    references = {}
    for name in ("shop_root", "shop_plain"):
        secret = {"Name": name, "Data": "YQ==", "Labels": {APP: "shop"}}
        _, created = await port.ask("POST /secrets/create", user, secret)
        references[name] = [
            {"SecretID": created["ID"], "SecretName": name, "File": {"Name": "s"}}
        ]
    privileged = named(
        "shop_agent", {APP: "shop"}, Mounts=BIND, Secrets=references["shop_root"]
    )
    await port.as_root("POST /services/create", privileged)
    for name, status in (("shop_root", 403), ("shop_plain", 201)):
        spec = named("shop_web", {APP: "shop"}, Secrets=references[name])
        assert (await port.ask("POST /services/create", user, spec))[0] == status
        version = (await port.root.get(f"/secrets/{name}"))["Version"]["Index"]
        path = f"/secrets/{name}/update?version={version}"
        changed = {"Name": name, "Labels": {APP: "shop", "a": "b"}}
        assert (await port.ask(f"POST {path}", user, changed))[0] == {201: 200, 403: 403}[
            status
        ]


async def test_token_is_shown_once_and_does_not_expire_unless_asked(
    port: Port, clock: SteppedClock
) -> None:
    lasting = await port.as_root(f"POST {TOKENS}", {"Apps": ["shop"]})
    brief = await port.as_root(f"POST {TOKENS}", {"Apps": ["shop"], "Days": 30})
    listed = await port.root.get(TOKENS)
    assert [(t["Name"], bool(t["Expires"])) for t in listed] == [
        ("shop-ci", False),
        ("shop-ci-2", True),
    ]
    key = parse_token(lasting["Token"]).key.splitlines()[1]
    assert key not in repr(port.manager.memory.objects())
    assert not any("Token" in token for token in listed)
    assert (await port.root.get("/shoal/v1/access"))["users"] == []
    clock.ahead = timedelta(days=15 * 365)
    users = port.manager.backend.access.users
    first, second = (
        ssl.PEM_cert_to_DER_cert(parse_token(t["Token"]).certificate) for t in (lasting, brief)
    )
    assert users.with_certificate(first).name == "shop-ci"
    with pytest.raises(Unauthenticated):
        users.with_certificate(second)


async def test_client_says_why_a_token_fails(
    port: Port,
    clock: SteppedClock,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def connect(**flags: str) -> Any:
        async with connect_as_asked(argparse.Namespace(**flags)) as client:
            return await client.get("/shoal/v1/apps", list)

    request = {"Apps": ["shop"], "Days": 3, "Addresses": ["127.0.0.1"]}
    monkeypatch.setenv("SHOAL_TOKEN", (await port.as_root(f"POST {TOKENS}", request))["Token"])
    assert await connect() == await connect(docker_host="tcp://localhost") == []
    assert "shop-ci in SHOAL_TOKEN expires on" in capsys.readouterr().err
    with pytest.raises(
        Unavailable, match=r"127\.0\.0\.2 port \d+: connect: connection refused"
    ):
        await connect(docker_host="tcp://127.0.0.2")
    await port.as_root(f"DELETE {TOKENS}/shop-ci")
    with pytest.raises(Unauthenticated, match="was revoked"):
        await connect()
    clock.ahead = timedelta(days=4)
    monkeypatch.setattr("shoal.cli.client.token_connection.SystemClock", lambda: clock)
    with pytest.raises(Unauthenticated, match="expired on"):
        await connect()


async def test_deployer_cannot_hide_a_service_as_a_one_off_task(port: Port) -> None:
    hidden = named("shop_hidden", {APP: "shop", RUN_OF_LABEL: "shop_first"})
    status, answer = await port.ask("POST /services/create", await limited(port), hidden)
    assert (status, RUN_OF_LABEL in answer.get("message", "")) == (403, True)
