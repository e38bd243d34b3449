"""`--trusted-proxy` and `--proxy-protocol`: what is stored, refused and given to Traefik."""

import argparse
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from manager.ingress.traefik_service import proxy_service
from manager.monitoring.problems.ingress import forgeable_addresses
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.cli.ingress.command import add_arguments
from shoal.cli.ingress.proxies import with_proxies
from shoal.model.assignment import mesh_prefix6
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.front_proxies import visitor_in
from shoal.model.objects import NodeReport
from tests.unit.manager.api.manager_api import CLUSTER, manager_api

PATH = "/shoal/v1/ingress"


class Ingress:
    def __init__(self, manager: Any, client: Any) -> None:
        self.manager, self.client = manager, client

    async def give_nodes_addresses(self) -> None:
        for number, node in enumerate(list(self.manager.memory.nodes()), 1):
            report = NodeReport(description=node.description, addr=f"198.51.100.{number}")
            put = Put(keys.describe_key(node.id).encode(), encode(report))
            await self.manager.kv.txn((), (put,))

    async def on(self, query: str = "", **body: Any) -> Any:
        return (await self.client.ask("POST", PATH + query, body))[1]

    @property
    def flags(self) -> tuple[str, ...]:
        return proxy_service(self.manager.memory).spec.task_template.container_spec.args


@pytest.fixture
async def ingress(tmp_path: Path) -> AsyncIterator[Ingress]:
    async with manager_api(tmp_path) as (manager, client):
        found = Ingress(manager, client)
        await found.give_nodes_addresses()
        yield found


async def test_ranges_are_kept_until_they_are_replaced(ingress: Ingress) -> None:
    status = await ingress.on(
        TrustedProxies=["10.0.0.0/24", "2001:DB8::/32"], ProxyProtocol=["10.0.1.5"]
    )
    assert status["Proxies"] == {
        "TrustedProxies": ["10.0.0.0/24", "2001:db8::/32"],
        "ProxyProtocol": ["10.0.1.5/32"],
        "Warnings": [],
    }
    flags = (
        "--entrypoints.http.forwardedheaders.trustedips=10.0.0.0/24,2001:db8::/32",
        "--entrypoints.https.forwardedheaders.trustedips=10.0.0.0/24,2001:db8::/32",
        "--entrypoints.http.proxyprotocol.trustedips=10.0.1.5/32",
        "--entrypoints.https.proxyprotocol.trustedips=10.0.1.5/32",
    )
    assert ingress.flags == flags
    await ingress.on(TraefikArguments=["--accesslog=true"])
    await ingress.client.ask("DELETE", PATH)
    await ingress.on("?keep=1")
    assert ingress.flags == ("--accesslog=true", *flags)
    await ingress.on(TrustedProxies=[])
    assert ingress.flags == flags[2:]
    await ingress.on(ProxyProtocol=[])
    assert ingress.flags == ()


async def test_ranges_of_traefiks_own_flag_stay_trusted(ingress: Ingress) -> None:
    own = "--entryPoints.https.forwardedHeaders.trustedIPs=192.0.2.1"
    await ingress.on(TraefikArguments=[own], TrustedProxies=["10.0.0.5"])
    assert ingress.flags[1:] == (f"{own.lower()},10.0.0.5/32",)
    await ingress.on(TraefikArguments=[own], TrustedProxies=[])
    assert ingress.flags == (own,)


async def test_unusable_and_forgeable_ranges_change_nothing(ingress: Ingress) -> None:
    refusals = {
        "0.0.0.0/0": "so wide",
        "128.0.0.0/1": "so wide",
        "::/0": "so wide",
        "2000::/3": "so wide",
        "::ffff:0:0/96": "write IPv4 addresses as",
        "::/64": "so wide",
        "10.0.0.0/8": "ingress network 10.128.0.0/9",
        "10.128.4.1": "ingress network 10.128.0.0/9",
        mesh_prefix6(CLUSTER): "ingress network fd",
        "192.88.99.0/24": "nodes pass on visitors' connections",
        "127.0.0.1": "node's own IP address",
        "::1": "node's own IP address",
        "0.0.0.0": "from which the proxy connects",
        "10.0.0.5/24": "give 10.0.0.5 for one proxy, or 10.0.0.0/24",
        "10.0.0.0/33": "a range such as",
        "fe80::1%`": "a range such as",
        "lb.example.com": "a range such as",
        "": "a range such as",
    }
    flags = {"TrustedProxies": "--trusted-proxy", "ProxyProtocol": "--proxy-protocol"}
    for text, reason in refusals.items():
        for field, flag in flags.items():
            message = (await ingress.on(**{field: ["192.0.2.1", text]}))["message"]
            assert message.startswith(flag), text
            assert reason in message, text
    assert not (await ingress.client.get(PATH))["Configured"]


async def test_range_with_nodes_gets_a_warning_but_no_problem(ingress: Ingress) -> None:
    (warning,) = (await ingress.on(TrustedProxies=["198.51.100.0/24"]))["Proxies"]["Warnings"]
    assert "contain m1, m2, w1" in warning
    assert not list(forgeable_addresses(ingress.manager.memory))


@pytest.mark.parametrize(
    "option", ["forwardedHeaders.insecure", "proxyprotocol.trustedips=x,10.0.0.1/8"]
)
async def test_forgeable_traefik_flag_is_a_problem(ingress: Ingress, option: str) -> None:
    status = await ingress.on(TraefikArguments=[f"--entrypoints.https.{option}"])
    assert "can forge" in status["Proxies"]["Warnings"][0]
    (problem,) = forgeable_addresses(ingress.manager.memory)
    assert "--traefik-arg" in problem.reason


async def test_fix_keeps_the_safe_ranges_and_shows_no_other_value(ingress: Ingress) -> None:
    name = "entrypoints.https.proxyprotocol.trustedips"
    flags = [f"--{name}=192.0.2.1,0.0.0.0/0", "--metrics.influxdb2.token=secret"]
    await ingress.on(TraefikArguments=flags, TrustedProxies=["192.0.2.2"])
    (problem,) = forgeable_addresses(ingress.manager.memory)
    assert problem.actions[0].command == (
        f"shoal ingress on --traefik-arg {name}=192.0.2.1"
        " --traefik-arg metrics.influxdb2.token=VALUE"
    )


def test_command_sends_only_the_given_lists() -> None:
    add_arguments(parser := argparse.ArgumentParser())
    spec = IngressSpec(email="a@b.test")
    words = parser.parse_args(["on", "--trusted-proxy", "a, b\nc", "--trusted-proxy", "d"])
    request = with_proxies(spec, words)
    assert (request.trusted_proxies, request.proxy_protocol) == (("a", "b", "c", "d"), None)
    assert request.spec == spec
    empty = parser.parse_args(["on", "--proxy-protocol", ""])
    assert with_proxies(spec, empty).proxy_protocol == ()
    assert with_proxies(spec, parser.parse_args(["on"])).spec == spec


@pytest.mark.parametrize(
    ("header", "visitor"),
    [
        ("", None),
        ("192.0.2.7", "192.0.2.7"),
        ("1.1.1.1, 192.0.2.7, 10.0.0.5", "192.0.2.7"),
        ("1.1.1.1, 2001:db8::7, 10.0.0.6, 10.0.0.5", "2001:db8::7"),
        ("10.0.0.7, 10.0.0.5", "10.0.0.7"),
        ("1.1.1.1, unknown, 10.0.0.5", "10.0.0.5"),
    ],
)
def test_dashboards_visitor_is_the_last_untrusted_entry(header: str, visitor: str) -> None:
    assert visitor_in(header, ["10.0.0.0/24"]) == visitor
