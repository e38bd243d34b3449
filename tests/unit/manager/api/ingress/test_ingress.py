"""Turning the ingress on and off, and the conditions that prevent it."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.ingress.status import ingress_status
from manager.ingress.traefik_service import proxy_spec
from manager.orchestration.services import global_mode
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.ingress.traefik_source import CAPABLE_LABEL, OFFICIAL_IMAGE
from shoal.model.states import TaskState
from shoal.model.validate.ingress import check_ingress
from tests import builders
from tests.unit.manager.api.engine.test_services import body, created
from tests.unit.manager.api.manager_api import manager_api


@pytest.mark.parametrize("mode", ["ingress", "host"])
async def test_enable_error_names_service_that_publishes_port_443(
    tmp_path: Path, mode: str
) -> None:
    async with manager_api(tmp_path) as (_, client):
        port = {"TargetPort": 8443, "PublishedPort": 443, "PublishMode": mode}
        await created(client, body("proxy", EndpointSpec={"Ports": [port]}))
        _, said = await client.ask("POST", "/shoal/v1/ingress", {})
        assert "service proxy publishes port 443/tcp" in said["message"]
        assert not (await client.get("/shoal/v1/ingress"))["Configured"]


@pytest.mark.parametrize(
    ("spec", "flag"),
    [
        (IngressSpec(email="a@b.test,c@d.test"), "--email"),
        (IngressSpec(acme_directory="ca.test"), "--acme-directory"),
        (IngressSpec(dns_hook="hook.sh"), "--dns-hook"),
        (IngressSpec(node_label="edge"), "--node-label"),
        (IngressSpec(traefik="traefik:v3"), "image:NAME"),
        (IngressSpec(traefik_arguments=("--entryPoints.http.address=:81",)), "--traefik-arg"),
    ],
)
def test_invalid_ingress_setting_is_rejected(spec: IngressSpec, flag: str) -> None:
    with pytest.raises(InvalidArgument, match=flag):
        check_ingress(spec)


def test_reactivated_node_does_not_wait_for_old_traefik() -> None:
    service = builders.make_service("s", proxy_spec(IngressSpec()))
    view = builders.tables(
        builders.make_node("n", engine_labels={CAPABLE_LABEL: "true"}), service
    )
    ids = builders.Ids()
    (old,) = builders.created(global_mode.decide(view, "s", builders.START, ids))
    running = replace(old.status, state=TaskState.RUNNING)
    view.put(replace(old, desired_state=TaskState.SHUTDOWN, status=running))
    (new,) = builders.created(global_mode.decide(view, "s", builders.START, ids))
    assert new.desired_state is TaskState.RUNNING
    assert "still serves open connections" in ingress_status(view).hosts[0].message


@pytest.mark.parametrize(
    ("before", "after", "image", "pinned"),
    [
        ("auto", "auto", "traefik:v3.7", OFFICIAL_IMAGE),
        ("host", "host", "traefik:v3.7", ""),
        ("auto", "image", OFFICIAL_IMAGE, OFFICIAL_IMAGE),
        ("image:traefik:v3.8", "image:traefik:v3.8", "traefik:v3.8", ""),
    ],
)
def test_earlier_releases_image_is_kept_until_the_source_changes(
    monkeypatch, before, after, image, pinned
):
    with monkeypatch.context() as earlier:
        earlier.setattr("shoal.model.ingress.traefik_source.OFFICIAL_IMAGE", "traefik:v3.7")
        old = builders.make_service("s", proxy_spec(IngressSpec(traefik=before)))
    spec = IngressSpec(traefik=after, email="a@b.test")
    settings = IngressSettings(id=IngressSettings.id_for(SETTINGS), spec=spec)
    status = ingress_status(builders.tables(replace(old, spec=proxy_spec(spec, old)), settings))
    assert (status.image, status.pinned_image) == (image, pinned)
