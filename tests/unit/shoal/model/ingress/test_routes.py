"""Parsing of routing labels, and the errors for invalid ones."""

import re

import pytest

from shoal.model.ingress.domain_label import DomainRoute, parse_routes
from shoal.model.ingress.routes import NO_ROUTES, certificate_names, routes_of, urls_of
from shoal.model.ingress.rules import parse_rule
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec
from tests.unit.manager.ingress.apps import labelled

RULE = {"routers.web.rule": "Host(`a.test`)"}


def test_domains_are_normalized_as_browsers_send_them() -> None:
    assert parse_routes("\ufeffA.Test./Api/:8080,\r\n*.straße.test\u00a0b.test, b.test/,") == (
        DomainRoute("a.test", "/Api", 8080),
        DomainRoute("*.xn--strae-oqa.test"),
        DomainRoute("b.test"),
    )


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "use DOMAIN[/PATH]"),
        ("https://a.test", "looks like a URL"),
        ("a.test:65536", "is not a valid port"),
        ("a.test:1,a.test:2", "two ports"),
        ("a`b.test", "is not a valid domain"),
        ("a.test/`x", "the path of"),
        ("a," * 101, "at most 100"),
    ],
)
def test_invalid_domain_label_is_explained(text: str, sentence: str) -> None:
    with pytest.raises(ValueError, match=re.escape(sentence)):
        parse_routes(text)


@pytest.mark.parametrize(
    ("text", "targets"),
    [
        ('host("A.test")\r\n', [("a.test", "")]),
        ("Host(`a`,`b`) && PathPrefix(`/x/`)", [("a", "/x"), ("b", "/x")]),
        ("Host(`a`) || Host(`b`) && Path(`/x`)", [("a", ""), ("b", "/x")]),
        ("!Host(`a`)", [("", "")]),
        ("Header(`X`, `Host(a)`) || Host(`b`)", [("", ""), ("b", "")]),
    ],
)
def test_domains_are_extracted_from_a_rule(text: str, targets: list[tuple[str, str]]) -> None:
    rule = parse_rule(text)
    assert list(rule.targets) == targets
    assert parse_rule(rule.text) == rule


@pytest.mark.parametrize(
    ("label", "value", "sentence"),
    [
        ("routers.web.rule", "Host('a.test')", "a value in backticks"),
        ("routers.web.rule", 'Host("a\\.test")', "a value in backticks"),
        ("routers.web.rule", "Host(`a.test`", "ends where ')'"),
        ("routers.web.rule", "", "the rule ends"),
        ("routers.web.rule", "(" * 5000, "20 levels"),
        ("routers.web.rule", "HostRegexp(`{any:.+}`)", "placeholder of Traefik 2"),
        ("routers.web.entrypoints", "websecure-internal", "no entry point"),
        ("routers.web.middleware", "auth", "no option 'middleware'"),
        ("router.web.middlewares", "auth", "no option 'router'"),
        ("routers.web.middlewares", "auth@file", "does not have auth@file"),
        ("routers.web.service", "api@internal", "does not have api@internal"),
        ("routers.web.priority", "high", "whole number"),
    ],
)
def test_router_with_invalid_label_has_no_backend(
    label: str, value: str, sentence: str
) -> None:
    routes = routes_of(labelled("web", http=RULE | {label: value}))
    assert sentence in routes.problems[0]
    assert not any(router.backend for router in routes.routers)


@pytest.mark.parametrize(
    ("names", "schemes"),
    [
        ("web", ("http",)),
        ("web-insecure", ("http",)),
        ("WebSecure", ("https",)),
        ("http, https", ("http", "https")),
    ],
)
def test_common_entry_point_names_map_to_schemes(names: str, schemes: tuple[str, ...]) -> None:
    spec = labelled("web", http=RULE | {"routers.web.entrypoints": names})
    assert routes_of(spec).routers[0].schemes == schemes
    assert urls_of(spec) == (f"{schemes[-1]}://a.test",)
    assert certificate_names(spec) == ("a.test",) * ("https" in schemes)


def test_tls_domains_get_certificates_too() -> None:
    spec = labelled("web", "b.test", RULE | {"routers.web.tls.domains[0].sans": "*.A.test"})
    assert certificate_names(spec) == ("*.a.test", "a.test", "b.test")


def test_labels_of_containers_count_unless_the_service_is_disabled() -> None:
    container = ContainerSpec(labels=labelled("web", http=RULE).labels)
    task = TaskSpec(container_spec=container)
    assert urls_of(ServiceSpec(name="web", task_template=task)) == ("https://a.test",)
    disabled = ServiceSpec(name="web", labels={"traefik.enable": "false"}, task_template=task)
    assert routes_of(disabled) == NO_ROUTES
