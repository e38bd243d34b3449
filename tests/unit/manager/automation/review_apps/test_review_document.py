"""What becomes of a Compose document in a review app."""

import pytest

from manager.apps.compose.conversion import convert
from shoal.model.autoscaling.settings import scale_settings
from shoal.model.defaults import endpoint_of, mounts_in, replicas_of
from shoal.model.git.review_document import review_document
from shoal.model.git.reviews import review_app_name
from shoal.model.ingress.routes import certificate_names, routes_of, urls_of

APP = review_app_name("shop", "feature/" + "x" * 200)
MAIN = f"{APP}.r.test"


def port(published, target):
    return {"published": str(published), "target": target, "protocol": "tcp"}


def converted(objects=None, **services):
    services = {key: {"image": "x", **service} for key, service in services.items()}
    document = review_document({"services": services, **(objects or {})}, APP, "r.test")
    assert review_document(document, APP, "r.test") == document
    return convert(APP, document, {}, {})


def specs(objects=None, **services):
    return {key: one.spec for key, one in converted(objects, **services).services.items()}


def test_each_domain_becomes_one_distinct_label_and_keeps_its_path():
    long = "a" * 63
    found = specs(
        api={
            "x-shoal-host": ["api.example.com:81", f"{long}.example.com", f"{long}.example.org"]
        },
        site={"x-shoal-host": "shop.example.com/app,*.example.com"},
    )
    hosts = [host for spec in found.values() for host in routes_of(spec).hosts]
    assert len(set(hosts)) == 5
    assert all(
        h.partition(".")[2] == "r.test" and len(h.partition(".")[0]) <= 63 for h in hosts
    )
    assert urls_of(found["site"])[0] == f"https://{MAIN}/app"
    assert found["api"].labels["shoal.ingress.host"].split(",")[0].endswith(".r.test:81")


def test_traefik_labels_get_the_new_domains_and_order_no_others():
    labels = {
        "traefik.http.routers.a.rule": "Host(`example.com`) || Host(`WWW.example.com`)",
        "traefik.http.routers.a.tls.domains[0].main": "*.example.com",
        "traefik.http.routers.a.middlewares": "bare",
        "traefik.http.middlewares.bare.redirectregex.regex": r"^https://www\.example\.com/(.*)",
        "traefik.http.middlewares.bare.redirectregex.replacement": "https://example.com/$1",
    }
    spec = specs(web={"labels": labels, "ports": [port(8080, 3000)]})["web"]
    routes = routes_of(spec)
    assert "example" not in repr(routes)
    assert certificate_names(spec) == tuple(sorted(routes.hosts))
    assert routes.middlewares["bare"]["redirectRegex"]["replacement"] == f"https://{MAIN}/$1"
    assert routes.backends[routes.routers[0].backend]["server"]["port"] == 3000


@pytest.mark.parametrize("published", [80, 8080])
def test_route_keeps_the_port_that_is_no_longer_published(published):
    spec = specs(web={"x-shoal-host": "a.test", "ports": [port(published, 3000)]})["web"]
    routes = routes_of(spec)
    assert not endpoint_of(spec).ports
    assert routes.backends[routes.routers[0].backend]["server"]["port"] == 3000


def test_only_a_routed_service_that_nobody_calls_sleeps():
    found = specs(
        web={
            "x-shoal-host": "a.test",
            "x-shoal-scale": {"min": 2, "max": 9},
            "environment": {"API": "http://api:80/v1"},
            "depends_on": {"auth": {"condition": "service_started"}},
        },
        api={"x-shoal-host": "api.a.test", "deploy": {"replicas": 3}},
        auth={"x-shoal-host": "auth.a.test"},
        db={"deploy": {"mode": "global"}, "ports": [port(5432, 5432)]},
    )
    assert [key for key, spec in found.items() if scale_settings(spec)] == ["web"]
    assert (scale_settings(found["web"]).min, scale_settings(found["web"]).max) == (0, 1)
    assert replicas_of(found["api"]) == replicas_of(found["db"]) == 1


def test_cron_job_is_left_out():
    cron = {"deploy": {"mode": "replicated-job", "labels": {"shoal.job.schedule": "@daily"}}}
    assert list(specs(web={}, mail=cron)) == ["web"]


def test_volumes_and_networks_are_its_own():
    nfs = {"type": "nfs", "o": "addr=10.0.0.9", "device": ":/shop"}
    objects = {
        "volumes": {
            "data": {"name": "shop_data", "labels": {"shoal.volumes.copies": "2"}},
            "files": {"driver_opts": nfs},
        },
        "networks": {"back": {"name": "back", "ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}},
    }
    db = {
        "volumes": [
            {"type": "volume", "source": v, "target": f"/{v}"} for v in ("data", "files")
        ],
        "networks": {"back": {"ipv4_address": "10.9.0.5"}},
    }
    app = converted(objects, db=db)
    mounts = mounts_in(app.services["db"].spec)
    assert [mount.source for mount in mounts] == [f"{APP}_data", f"{APP}_files"]
    assert "copies" not in repr(mounts)
    assert "nfs" not in repr(mounts)
    assert [network.name for network in app.networks] == [f"{APP}_back"]
    assert "10.9.0" not in repr(app)


@pytest.mark.parametrize(
    "redirect",
    [
        {"x-shoal-redirect-from": "a.test"},
        {"deploy": {"labels": {"shoal.ingress.redirect-from": "a.test"}}},
    ],
)
def test_redirects_of_production_are_dropped(redirect):
    found = specs(web={"x-shoal-host": "www.a.test:80", **redirect})
    assert certificate_names(found["web"]) == (MAIN,)
