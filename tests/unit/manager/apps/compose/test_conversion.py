"""Compose conversion: cases beyond the sample projects, and rejected values."""

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from manager.apps.compose.app_spec import AppSpec
from manager.apps.compose.conversion import convert
from shoal.model.defaults import Mode, endpoint_of, longest_stop_time, mode_of
from shoal.model.errors import InvalidArgument
from shoal.model.run_options import address_ports
from shoal.model.services.template import Context, expand_container
from shoal.model.spec.service import ServiceSpec

FILES = {"./a/x.conf": b"a", "./b/x.conf": b"b", "./empty": b"", "./big": bytes(1000 << 10)}


def app_of(web: dict[str, Any], db: dict[str, Any] | None = None, **top: Any) -> AppSpec:
    services = {"web": {"image": "web", **web}, "db": {"image": "db", **(db or {})}}
    return convert("app", {"services": services, **top}, FILES, {})


def spec_of(**web: Any) -> ServiceSpec:
    return app_of(web).services["web"].spec


def bind(source: str, target: str = "/x") -> dict[str, Any]:
    return {"type": "bind", "source": source, "target": target, "read_only": True}


@pytest.mark.parametrize("mode", ["ingress", "host"])
@pytest.mark.parametrize("published", ["", "80", "80-82"])
@pytest.mark.parametrize("address", ["127.0.0.1", "127.8.8.8", "::1", "10.0.0.1"])
def test_port_with_host_ip_is_not_published_on_the_routing_mesh(
    address: str, published: str, mode: str
) -> None:
    spec = spec_of(
        ports=[{"host_ip": address, "published": published, "target": 80, "mode": mode}]
    )
    assert endpoint_of(spec).ports == ()
    assert {port.address for port in address_ports(spec.labels)} == {address}


@pytest.mark.slow
@given(st.text("{}a.\\- \n", max_size=12))
@example("{{" + " " * 100_000)
def test_braces_in_environment_value_are_not_expanded(value: str) -> None:
    container = spec_of(environment={"A": value}).task_template.container_spec
    assert container is not None
    assert expand_container(container, Context()).env == (f"A={value}",)


def test_only_small_read_only_file_becomes_a_config() -> None:
    volumes = [bind(path, f"/{at}") for at, path in enumerate(FILES)]
    app = app_of({"volumes": volumes}, {"volumes": [bind("./b") | {"read_only": False}]})
    assert [mount.path for mount in app.services["web"].binds if mount.config] == ["./a/x.conf"]
    assert len(app.services["web"].binds) == len(FILES)


def test_new_secret_content_keeps_name_labels_and_service_spec() -> None:
    old, new = (
        app_of({"secrets": [{"source": "s"}]}, secrets={"s": {"content": text}})
        for text in "ab"
    )
    assert old.services == new.services
    assert (old.secrets[0].name, old.secrets[0].labels) == (
        new.secrets[0].name,
        new.secrets[0].labels,
    )
    assert new.secrets[0].labels["shoal.replace"] == "true"


def test_each_bound_file_becomes_one_config() -> None:
    app = app_of(
        {"volumes": [bind("./a/x.conf"), bind("./b/x.conf", "/y")]},
        {"volumes": [bind("./a/x.conf")]},
    )
    assert sorted(config.data for config in app.configs) == [b"a", b"b"]


def test_global_service_awaited_to_complete_becomes_global_job() -> None:
    waits = {"depends_on": {"db": {"condition": "service_completed_successfully"}}}
    app = app_of(waits, {"deploy": {"mode": "global", "update_config": {"delay": "1s"}}})
    assert mode_of(app.services["db"].spec) is Mode.GLOBAL_JOB
    assert "services.db.deploy.update_config: not applied" in app.notices[0]


def test_built_image_is_pinned_and_labelled_with_its_compose_name() -> None:
    built = "web:1@sha256:" + "a" * 64
    document = {"services": {"web": {"image": "web:1", "build": {"context": "/src"}}}}
    spec = convert("app", document, {}, {"web": built}).services["web"].spec
    assert spec.task_template.container_spec is not None
    assert spec.task_template.container_spec.image == built
    assert spec.labels["com.docker.stack.image"] == "web:1"


def test_equal_memory_and_swap_limits_disable_swap() -> None:
    resources = spec_of(mem_limit="1g", memswap_limit="1g").task_template.resources
    assert resources is not None
    assert resources.swap_bytes == 0


def test_traefik_labels_that_rely_on_expose_get_a_notice() -> None:
    labels = {"traefik.http.routers.web.rule": "Host(`a.test`)"}
    (notice,) = app_of({"expose": ["8080"], "labels": labels}).notices
    assert notice.endswith("loadbalancer.server.port=8080")
    labels["traefik.http.services.web.loadbalancer.server.port"] = "8080"
    assert app_of({"expose": ["8080"], "labels": labels}).notices == ()


def test_longest_stop_time_includes_pre_stop_hooks() -> None:
    longer = longest_stop_time(spec_of(pre_stop=[{"command": ["flush"]}]))
    assert (longer - longest_stop_time(spec_of())).total_seconds() == 10


CRON_JOB = "a cron job needs the mode replicated-job and the label shoal.job.schedule"


@pytest.mark.parametrize(
    ("web", "sentence"),
    [
        ({"image": None}, ": set image or build"),
        ({"Image": "a"}, ".Image: unknown key: did you mean image?"),
        ({"x-shoal-schedule": "@daily"}, f".x-shoal-schedule: unknown key: {CRON_JOB}"),
        ({"deploy": {"cron": "@daily"}}, f".deploy.cron: unknown key: {CRON_JOB}"),
        (
            {"deploy": {"labels": {"shoal.schedule": "@daily"}}},
            f".deploy.labels: shoal.schedule: '@daily': unknown label: {CRON_JOB}",
        ),
        ({"a\nb": 1}, ".'a\\nb': unknown key"),
        ({"command": ["\0"]}, ".command: must not contain a NUL"),
        ({"container_name": "db"}, ".container_name: 'db' already points to db"),
        ({"cpus": "1,5"}, ".cpus: give a number such as 0.5, not '1,5'"),
        ({"cpus": 1, "cpu_quota": 5000}, ".cpu_quota: cpus sets this too"),
        ({"depends_on": {"web": {}}}, ".depends_on: web -> web form a dependency cycle"),
        ({"deploy": {"mode": "global"}, "scale": 2}, ".deploy.mode: global runs one task"),
        ({"deploy": {"replicas": 1}, "scale": 2}, ".scale: services.web.deploy.replicas has"),
        (
            {"deploy": {"x-shoal-domain": "a.test"}},
            ".deploy.x-shoal-domain: unknown key",
        ),
        ({"deploy": {"labels": {"shoal.x": ""}}}, ".deploy.labels: shoal.x: "),
        ({"env_file": [{"path": "a"}]}, ".env_file: managers cannot read your files"),
        (
            {"expose": ["1", "2"], "x-shoal-domain": "a.test"},
            ".x-shoal-domain: the service has sev",
        ),
        ({"external_links": ["a:b"]}, ".external_links[0]: cannot alias a service"),
        ({"healthcheck": {"interval": 30}}, ".healthcheck.interval: give a duration with a"),
        ({"logging": {"driver": "awslogs"}}, ".logging: "),
        ({"memswap_limit": "1g"}, ".memswap_limit: this is memory and swap together"),
        ({"networks": {"back": None}}, ".networks.back: 'back' is not among the top-level"),
        ({"pid": "container:db"}, ".pid: no service of the project has the container_name"),
        (
            {"ports": [{"target": 1, "host_ip": "localhost"}]},
            ".ports[0].host_ip: expected an IP",
        ),
        ({"ports": [{"target": 1, "hostip": "::1"}]}, ".ports[0].hostip: unknown key"),
        ({"ports": [{"target": n} for n in range(1, 2002)]}, ".ports: at most 2000"),
        ({"post_start": [{"user": "a"}]}, ".post_start[0].command: is missing"),
        ({"runtime": "nvidia"}, ".runtime: GPUs need no runtime of their own here: use gpus"),
        ({"security_opt": ["label=type:x"]}, ".security_opt[0]: containers get no SELinux"),
        ({"volumes": [bind("./{{a}}")]}, ".volumes[0]: a path in the project has at most"),
        ({"volumes_from": ["db"]}, ".volumes_from[0]: only named volumes and binds"),
    ],
)
def test_invalid_value_gives_one_error_line_with_its_path(
    web: dict[str, Any], sentence: str
) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        app_of(web)
    (line,) = str(refusal.value).splitlines()
    assert line.startswith(f"services.web{sentence}")


def test_service_count_and_error_count_are_limited() -> None:
    with pytest.raises(InvalidArgument, match="at most 500, not 501"):
        convert("app", {"services": {f"s{number}": {} for number in range(501)}}, {}, {})
    with pytest.raises(InvalidArgument, match="only the first 100 errors"):
        app_of({f"key{number}": 1 for number in range(10_000)})


def test_published_ports_per_app_are_limited() -> None:
    service = {"image": "a", "ports": [{"target": n} for n in range(1, 2001)]}
    with pytest.raises(InvalidArgument, match="an app publishes at most 5000 ports"):
        convert("app", {"services": dict.fromkeys("abc", service)}, {}, {})


def test_anonymous_volume_gets_a_data_loss_notice() -> None:
    service = {"image": "a", "volumes": [{"type": "volume", "target": "/data"}]}
    (notice,) = convert("app", {"services": {"db": service}}, {}, {}).notices
    assert "NAME:/data" in notice


def test_service_healthy_without_healthcheck_gets_a_notice() -> None:
    web = {"image": "a", "depends_on": {"db": {"condition": "service_healthy"}}}
    (notice,) = convert("app", {"services": {"web": web, "db": {"image": "a"}}}, {}, {}).notices
    assert "HEALTHCHECK" in notice


def test_repeated_notices_are_collapsed_into_one() -> None:
    def notices(count: int) -> list[str]:
        ports = [{"target": 80 + number, "app_protocol": "http"} for number in range(count)]
        return [notice.partition(": ")[0] for notice in app_of({"ports": ports}).notices]

    assert notices(3) == [f"services.web.ports[{number}].app_protocol" for number in range(3)]
    assert notices(40) == ["services.web.ports[0].app_protocol and 39 more"]
