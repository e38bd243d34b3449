"""A token of one app does its own work, and sees and changes nothing of another app."""

import json
import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from shoal.model.access.token_format import format_token, parse_token
from shoal.model.api.routes import docker_routes, git_routes, shoal_routes
from shoal.model.api.routes.route import ADMIN, Scope
from shoal.model.api.routes.table import ROUTES
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import LOGIN, registry_on
from tests.e2e.limited_user import (
    CACHED_STEP,
    CONTENT,
    MARKER,
    OWN,
    VICTIM,
    Answer,
    User,
    objects_of,
    write_project,
)
from tests.e2e.rights_table import KEPT_VOLUME, World, names_for, row, table
from tests.polling import eventually

pytestmark = [pytest.mark.e2e, pytest.mark.root, pytest.mark.timeout(600)]

LABEL = "com.docker.stack.namespace"


def as_root(cluster: Cluster, *words: str, cwd: Path | None = None) -> str:
    command = [*cluster.shoal, *words, "-H", cluster.hosts["m1"]["docker_host"]]
    done = subprocess.run(
        command, cwd=cwd, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def succeeds(done: subprocess.CompletedProcess[str]) -> str:
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def world(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    root = tmp_path_factory.mktemp("rights")
    user, other = (
        User(
            cluster,
            as_root(cluster, "token", "create", "--app", app),
            tmp_path_factory.mktemp("home"),
        )
        for app in (OWN, VICTIM)
    )
    try:
        as_root(cluster, "deploy", "--yes", cwd=write_project(root / VICTIM, MARKER, CONTENT))
        cluster.docker("w1", "volume", "create", f"--label={LABEL}=kiosk_gone", KEPT_VOLUME)
        broken = (
            "--name",
            f"{VICTIM}_stuck",
            f"--label={LABEL}={VICTIM}",
            "--no-resolve-image",
        )
        cluster.docker(
            "m1",
            "service",
            "create",
            "-d",
            *broken,
            f"--constraint=node.labels.a=={CONTENT}",
            "busybox",
        )
        cluster.docker(
            *("m1", "service", "create", "-d", f"--name={VICTIM}_report", "--no-resolve-image"),
            *("--mode=replicated-job", f"--label={LABEL}={VICTIM}"),
            *(f"--constraint=node.labels.a=={CONTENT}", "busybox"),
        )
        silence = {"Match": f"{VICTIM}_web", "Duration": "1h", "Comment": CONTENT}
        assert other.send("POST", shoal_routes.SILENCE_ADD.path(), silence).status == 200
        project = write_project(root / OWN, "own", "owntext")
        assert MARKER not in succeeds(user.shoal("deploy", "--yes", cwd=project))
        yield World(
            cluster, user, project, objects_of(cluster, OWN), objects_of(cluster, VICTIM), other
        )
    finally:
        other.send("DELETE", f"{shoal_routes.SILENCE_REMOVE.path()}?match={VICTIM}_web")
        for app, owner in ((OWN, user), (VICTIM, other)):
            owner.send("DELETE", f"/shoal/v1/apps/{app}?volumes=1")
        as_root(cluster, "token", "rm", f"{OWN}-ci", f"{VICTIM}-ci")
        cluster.run("w1", "volume", "rm", KEPT_VOLUME)
        for host in cluster.hosts:
            cluster.run(
                host,
                "rmi",
                "-f",
                *(f"{a}-{key}" for a in (OWN, VICTIM) for key in ("web", "job")),
            )


@pytest.fixture
def own_proxy(cluster: Cluster) -> Iterator[None]:
    """Give port 80 to a service, so that the apps' Traefik labels are not for the ingress.

    Otherwise their domains are a problem once another test has had the ingress on.
    """
    cluster.docker("m1", "service", "create", "-d", "--name=own-proxy", "--replicas=0",
                   "-p80:80", "--no-resolve-image", "busybox")  # fmt: skip
    yield
    cluster.docker("m1", "service", "rm", "own-proxy")


@pytest.mark.usefixtures("own_proxy")
def test_token_uses_the_everyday_commands_on_its_app(world: World) -> None:
    def shoal(*words: str) -> str:
        output = succeeds(world.user.shoal(*words, cwd=world.project))
        assert MARKER not in output
        return output

    assert (
        shoal("exec", "web", "cat", "/run/secrets/key", "/files/text", "/seed/text")
        == "owntext" * 3
    )
    assert "owntext" in shoal("logs")
    assert "w1" in shoal("node", "ls")
    assert "owntext" in shoal("run", "web", "cat", "/run/secrets/key")
    assert OWN in shoal("status")
    assert "kiosk-ci" in shoal("history")


def test_token_works_with_the_docker_cli(world: World, tmp_path: Path) -> None:
    docker, stack = world.user.docker, tmp_path / "stack.yaml"
    assert succeeds(docker("service", "ls", "--format={{.Name}}")).split() == ["kiosk_web"]
    assert succeeds(docker("ps", "--format={{.ID}}")).split() == [
        world.own["container"][0][:12]
    ]
    assert "owntext" in succeeds(docker("service", "logs", "kiosk_web"))
    service = {"image": "busybox", "secrets": ["more"], "deploy": {"replicas": 0}}
    stack.write_text(
        json.dumps({"services": {"more": service}, "secrets": {"more": {"file": str(stack)}}})
    )
    succeeds(docker("stack", "deploy", "-d", "-c", str(stack), OWN))
    succeeds(docker("service", "rm", "kiosk_more"))
    succeeds(docker("secret", "rm", "kiosk_more"))
    assert docker("stack", "deploy", "-d", "-c", str(stack), "blog").returncode


def test_token_survives_pasting_and_a_dead_manager(world: World) -> None:
    token = parse_token(world.user.token)
    assert len(token.addresses) == 3
    worker = world.cluster.call("w1", "/info")["Swarm"]["NodeAddr"]  # its port is closed
    text = format_token(msgspec.structs.replace(token, addresses=(worker, token.addresses[2])))
    done = world.user.shoal("ps", token=f" {text[:70]}\r\n{text[70:]}\n")
    assert OWN in succeeds(done)
    assert f"{worker} port {token.port}: connect: connection refused; using" in done.stderr


@pytest.mark.slow
def test_revoked_token_loses_its_streams_and_is_told_why(world: World, tmp_path: Path) -> None:
    user = User(
        world.cluster, as_root(world.cluster, "token", "create", "old", "-a", OWN), tmp_path
    )
    with user.open("GET", "/services/kiosk_web/logs?follow=1&stdout=1") as stream:
        assert b"owntext" in stream.readline()
        as_root(world.cluster, "token", "rm", "old")
        with pytest.raises(Exception, match=r"IncompleteRead|reset|EOF"):
            stream.read()
    refused = eventually(lambda: user.shoal("ps"), lambda done: done.returncode != 0)
    assert "the token old in SHOAL_TOKEN was revoked" in refused.stderr


def service_with(name: str = "kiosk_new", app: str = OWN, **parts: Any) -> dict[str, Any]:
    template = {
        "ContainerSpec": {"Image": "busybox", **parts.pop("container", {})},
        **parts.pop("task", {}),
    }
    labels = {LABEL: app, **parts.pop("labels", {})}
    return {
        "Name": name,
        "Labels": labels,
        "TaskTemplate": template,
        "Mode": {"Replicated": {"Replicas": 0}},
    }


def crossing_services(other: Mapping[str, list[str]], name: str) -> Iterator[dict[str, Any]]:
    """Yield services of `kiosk` that use an app's objects; `name` is in its routing labels."""
    file = {"Name": "file", "UID": "0", "GID": "0", "Mode": 292}
    for network in other["network"]:
        yield service_with(task={"Networks": [{"Target": network}]})
    for volume in other["volume"]:
        yield service_with(
            container={"Mounts": [{"Type": "volume", "Source": volume, "Target": "/v"}]}
        )
    for kind in ("Secret", "Config"):
        identity, title = other[kind.lower()][:2]
        yield service_with(
            container={
                f"{kind}s": [{f"{kind}ID": identity, f"{kind}Name": title, "File": file}]
            }
        )
    for image in other["image"]:
        if not re.fullmatch("(sha256:)?[0-9a-f]+", image) or name == MARKER:
            yield service_with(container={"Image": image})
            yield service_with(
                container={"Mounts": [{"Type": "image", "Source": image, "Target": "/i"}]}
            )
    for namespace in ("network", "pid"):
        yield service_with(labels={f"shoal.run.{namespace}": f"service:{other['service'][1]}"})
    yield service_with(container={"Labels": {LABEL: other["app"][0]}})
    router = {"traefik.http.routers.r.rule": "Host(`new.test`)"}
    auth = {"traefik.http.middlewares.m.forwardauth.address": f"http://{other['service'][1]}"}
    for labels in (
        {"shoal.ingress.host": f"{name}.test/admin:80"},
        {
            "traefik.http.routers.r.rule": f"Host(`{name}.test`)",
            "traefik.http.routers.r.priority": "9999",
        },
        router | {"traefik.http.routers.r.middlewares": f"{name}-headers"},
        router | {"traefik.http.routers.r.service": f"{name}-backend"},
        router | auth,
    ):
        yield service_with(labels=labels)


@pytest.mark.slow
def test_service_may_use_its_own_apps_objects_and_no_others(world: World) -> None:
    user, before = world.user, world.state()
    for spec in crossing_services(world.own, "own"):
        created = user.send("POST", "/services/create", spec)
        assert created.status == 201, (spec, created)
        assert user.send("DELETE", "/services/kiosk_new").status == 200

    def mounting(volume: str, **labels: str) -> dict[str, Any]:
        mount = {
            "Type": "volume",
            "Source": volume,
            "Target": "/v",
            "VolumeOptions": {"Labels": labels},
        }
        return service_with(container={"Mounts": [mount]}, labels={"x": f"{MARKER}_data"})

    backend = {"traefik.http.services.s.loadbalancer.server.url": "http://10.0.0.9"}
    for spec in (
        *crossing_services(world.victim, MARKER),
        service_with(app=VICTIM),
        service_with(app=""),
        service_with("blog_web"),
        service_with(f"{VICTIM}_next"),
        service_with(container={"Labels": {"com.docker.swarm.service.name": "blog_web"}}),
        service_with(labels={"traefik.http.routers.r.rule": "PathPrefix(`/`)"}),
        service_with(labels={"traefik.http.routers.r.rule": "Host(`new.test`)", **backend}),
        mounting(KEPT_VOLUME, **{LABEL: OWN}),
        mounting("blog_data"),
        mounting("kiosk_new", **{LABEL: VICTIM}),
        mounting('kiosk_{{index .Service.Labels "x"}}'),
    ):
        answer = user.send("POST", "/services/create", spec)
        is_taken_domain = answer.status == 400 and "belongs to service (hidden)" in answer.text
        assert answer.status == 403 or is_taken_domain, (spec, answer)
        assert not world.leaks(json.dumps(spec), answer), (spec, answer)
    own = json.loads(user.send("GET", "/services/kiosk_web").text)
    target = f"/services/kiosk_web/update?version={own['Version']['Index']}"
    assert user.send("POST", target, own["Spec"] | {"Labels": {LABEL: VICTIM}}).status == 403
    # An update instead of a creation: https://github.com/portainer/portainer/issues/1762
    assert (
        user.send("POST", target, mounting(KEPT_VOLUME) | {"Name": "kiosk_web"}).status == 403
    )
    for kind in ("secrets", "configs", "networks"):
        for name, app in ((f"{VICTIM}_new", OWN), ("kiosk_new", VICTIM)):
            body = {"Name": name, "Labels": {LABEL: app}, "Data": "YQ=="}
            body = body | {"Driver": "overlay"} if kind == "networks" else body
            assert user.send("POST", f"/{kind}/create", body).status == 403, (kind, name)
    local = {"Name": "kiosk_local", "Labels": {LABEL: OWN}}
    assert user.send("POST", "/networks/create", local | {"Driver": "bridge"}).status == 403
    assert world.state() == before


@pytest.mark.slow
def test_compose_file_cannot_name_another_apps_objects(world: World) -> None:
    """See https://github.com/portainer/portainer/issues/11835."""

    def plan(kind: str, definition: Mapping[str, Any]) -> Answer:
        mount = {"type": "volume", "source": "it", "target": "/it"}
        used = {"volume": [mount], "network": {"it": {}}}.get(kind, [{"source": "it"}])
        services = {"new": {"image": "busybox", f"{kind}s": used}}
        document = {"services": services, f"{kind}s": {"it": definition}}
        body = {"Document": document, "InactiveServices": ["web"], "Files": {"/text": "YQ=="}}
        return world.user.send("POST", shoal_routes.APP_PLAN.path(app=OWN), body)

    for kind in ("volume", "network", "secret", "config"):
        content = {"file": "/text"} if kind in ("secret", "config") else {}
        own, name = (side[kind][kind != "volume"] for side in (world.own, world.victim))
        assert plan(kind, {"name": own, "external": True}).status == 200
        assert plan(kind, content).status == 200
        for definition in (
            {"name": name, "external": True},
            {"name": name, **content},
            {"name": "blog_it", **content},
        ):
            answer = plan(kind, definition)
            assert answer.status in (400, 403, 409), (kind, definition, answer)
            assert not world.leaks(name, answer), answer


@pytest.mark.slow
def test_build_reads_and_renames_no_image_or_cache_of_another_app(
    world: World, tmp_path: Path
) -> None:
    before, images = world.state(), world.victim["image"]

    def build(
        dockerfile: str, *flags: str, tag: str = "kiosk-try"
    ) -> subprocess.CompletedProcess[str]:
        (tmp_path / "Dockerfile").write_text(dockerfile)
        done = world.user.docker("build", "-t", tag, *flags, str(tmp_path))
        assert CONTENT not in done.stdout + done.stderr
        return done

    assert "owntext" in succeeds(build("FROM kiosk-web\nRUN cat /text"))
    for image in (*images[:2], *images[3:]):
        assert "not one of your apps" in build(f"FROM {image}\nRUN cat /text").stderr, image
    copying = f"FROM busybox\nCOPY --from={images[1]} /text /\nRUN cat /text"
    assert "not one of your apps" in build(copying).stderr
    for tag in (images[1], "busybox", "blog-web", "registry.test/kiosk-web"):
        assert "may not name an image" in build("FROM kiosk-web\nENV A=1", tag=tag).stderr, tag
    network = f"--network={world.victim['network'][1]}"
    assert "a named network" in build("FROM busybox\nRUN true", network).stderr
    assert world.state() == before
    world.cluster.docker("m1", "rmi", "kiosk-try")


@pytest.mark.slow
def test_forbidden_image_name_is_refused_before_the_build(world: World, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN false\n")

    def deploy(service: dict[str, Any], flag: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"new": service}}))
        return world.user.shoal("deploy", "--app", OWN, flag, cwd=tmp_path)

    named, tagged = {"build": ".", "image": "mine"}, {"build": {"tags": ["mine"]}}
    for service, flag in ((named, "--dry-run"), (tagged, "--dry-run"), (named, "--yes")):
        done = deploy(service, flag)
        assert done.returncode == 1
        assert "you may not name an image mine" in done.stderr
    succeeds(deploy({"build": ".", "image": f"{OWN}-new:1"}, "--dry-run"))


@pytest.mark.slow
def test_apps_of_two_tokens_share_no_cache_mount_or_step(world: World, tmp_path: Path) -> None:
    step = "RUN --mount=type=secret,id=key cp /run/secrets/key /text"
    service = {"build": {"context": ".", "secrets": ["key"]}, "deploy": {"replicas": 0}}
    outputs = {}
    for app, user, text in (
        (VICTIM, world.victim_token, CONTENT),
        (OWN, world.user, "owntext"),
    ):
        (project := tmp_path / app).mkdir()
        (tmp_path / "key").write_text(text)
        (project / "Dockerfile").write_text(
            f"FROM busybox\n{step}\n{CACHED_STEP}; cat /cache/* > /seen\n"
        )
        document = {"services": {"job": service}, "secrets": {"key": {"file": "../key"}}}
        (project / "compose.yaml").write_text(json.dumps(document))
        succeeds(user.shoal("deploy", "--yes", cwd=project))
        outputs[app] = world.cluster.docker(
            "m1", "run", "--rm", f"{app}-job", "cat", "/text", "/seen"
        )
        assert user.send("DELETE", f"/services/{app}_job").status == 200
    assert outputs == {VICTIM: CONTENT * 2, OWN: "owntext" * 2}


@pytest.mark.slow
def test_pulled_image_needs_the_users_own_login(world: World, tmp_path: Path) -> None:
    cluster, (name, password) = world.cluster, LOGIN
    with registry_on(cluster, "m1", tmp_path, port=5029, needs_login=True) as registry:
        image, config = f"{registry}/private:1", f"--config={tmp_path}"
        cluster.docker("m1", "tag", world.victim["image"][1], image)
        cluster.docker("m1", config, "login", "-u", name, "-p", password, registry)
        cluster.docker("m1", config, "push", image)
        body: dict[str, Any] = {"Document": {"services": {"new": {"image": image}}}}
        try:
            refused = world.user.send("POST", shoal_routes.APP_PLAN.path(app=OWN), body)
            body["Credentials"] = {registry: {"username": name, "password": password}}
            allowed = world.user.send("POST", shoal_routes.APP_PLAN.path(app=OWN), body)
        finally:
            cluster.docker("m1", "rmi", image)
    assert (refused.status, allowed.status) == (403, 200), (refused, allowed)
    assert not world.leaks("", refused)


def with_execs(world: World) -> World:
    for objects, user in ((world.own, world.user), (world.victim, world.victim_token)):
        path = f"/containers/{objects['container'][0]}/exec"
        command = ["touch", f"/data/{objects['app'][0]}"]
        objects["exec"] = [json.loads(user.send("POST", path, {"Cmd": command}).text)["Id"]]
    return world


@pytest.mark.slow
def test_each_readable_route_shows_an_app_to_its_own_token(world: World) -> None:
    """The control of the next test: its requests are right, and there is something to leak."""
    without_names = {
        shoal_routes.SERVICE_PREVIEW_VERSION,
        *(
            docker_routes.CONTAINER_CHANGES,
            docker_routes.CONTAINER_TOP,
            docker_routes.CONTAINER_FILES,
        ),
        *(docker_routes.DISTRIBUTION_INSPECT, shoal_routes.CHARTS, shoal_routes.SERVICE_RISKS),
        *(shoal_routes.INGRESS_STATUS, shoal_routes.CERTIFICATE_LIST),  # the ingress is off
        shoal_routes.REQUEST_SEARCH,  # so no request is recorded
        shoal_routes.REPLICATED_VOLUME_LIST,  # none exists here; a unit test has its filter
        shoal_routes.RUNNING_COPIES,  # likewise
        shoal_routes.FILES_LAYERS,  # it answers only about the layers that the request names
        *(git_routes.SOURCE_LIST, git_routes.REVIEW_LIST),  # nor do these
    }
    with_execs(world)
    silent = []
    for route in ROUTES:
        is_readable = route.method == "GET" and route.role is not ADMIN and not route.hijacks
        if is_readable and route.app_scope not in (Scope.REFUSED, Scope.OPEN, Scope.APP):
            names = names_for(route, world.victim)
            answer = world.victim_token.send(
                "GET", row(route, names[route is shoal_routes.INVENTORY]).target
            )
            if answer.status != 200 or not (route in without_names or world.leaks("", answer)):
                silent.append((str(route), answer))
    assert not silent, "\n".join(map(str, silent))


@pytest.mark.slow
def test_no_route_shows_or_changes_another_app(world: World) -> None:
    before, failures, tried = with_execs(world).state(), [], set()
    for request, status in table(world):
        tried.add(request.route)
        answer = world.user.send(request.route.method, request.target, request.body)
        sent = f"{request.route.method} {request.target} {json.dumps(request.body)}"
        if status not in (None, answer.status) or answer.status == 500:
            failures.append(f"{sent}: {answer.status} {answer.text[:200]}")
        if found := world.leaks(sent, answer):
            failures.append(f"{sent} shows {found}: {answer.text[:600]}")
    assert not failures, "\n".join(failures)
    assert tried == set(ROUTES)
    assert world.state() == before
