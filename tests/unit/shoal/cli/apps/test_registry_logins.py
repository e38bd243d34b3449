"""A deploy sends the login for Traefik's registry only if it would start Traefik."""

import json
from types import SimpleNamespace

import pytest

from shoal.cli.apps.deploy.request import with_traefik_login
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.ingress.api import IngressHost, IngressSpec, IngressStatus

WITH_DOMAIN = {WIRE_DOMAIN_KEY: "shop.test"}


def ingress(state: str, source: str = "auto") -> IngressStatus:
    hosts = (IngressHost(name="m1", address="", state=state),)
    return IngressStatus(
        on=True, configured=True, hosts=hosts, spec=IngressSpec(traefik=source)
    )


@pytest.mark.parametrize(
    ("service", "status", "registries"),
    [
        (WITH_DOMAIN, IngressStatus(on=False), ["docker.io"]),
        (WITH_DOMAIN, ingress("failed"), ["docker.io"]),
        (WITH_DOMAIN, ingress("failed", "image:registry.test/traefik"), ["registry.test"]),
        (WITH_DOMAIN, ingress("failed", "host"), []),
        (WITH_DOMAIN, ingress("running"), []),
        (WITH_DOMAIN, IngressStatus(on=False, configured=True), []),
        ({}, IngressStatus(on=False), []),
    ],
)
async def test_deploy_sends_only_the_login_that_traefik_needs(
    tmp_path, monkeypatch, service, status, registries
) -> None:
    login = {"username": "ann", "password": "secret"}
    auths = {"https://index.docker.io/v1/": login, "registry.test": login}
    (tmp_path / "config.json").write_text(json.dumps({"auths": auths}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))

    async def get(*_: object) -> IngressStatus:
        return status

    request = DeployRequest(document={"services": {"web": service}})
    sent = await with_traefik_login(SimpleNamespace(get=get), request, pytest.fail)
    assert list(sent.credentials) == registries
