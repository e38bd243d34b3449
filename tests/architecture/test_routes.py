"""Route declarations agree with the routers, and changes of access rules show in a diff."""

import re
from pathlib import Path

from shoal.model.api.routes.route import ADMIN, DEPLOYER, VIEWER, Route, RouteIndex, Scope
from shoal.model.api.routes.table import ROUTES, find_route
from tests.badinput.routers import AGENT_HANDLERS, AGENT_ROUTER, MANAGER_HANDLERS

ACCESS_RULES = Path(__file__).with_name("route_access.txt")


def example(pattern: str) -> str:
    """Return a path that matches the pattern."""
    return re.sub(r"\{\w+\}", "x", re.sub(r"\{\w+\*\}", "x/y", pattern))


def access_rule(route: Route) -> str:
    words = [route.role, route.method, route.pattern]
    words += [f"check={route.check.name}"] if route.check else []
    words += [f"scope={route.app_scope.name}"] * (route.app_scope is not Scope.REFUSED)
    words += [f"role_in_apps={route.role_in_apps}"] * bool(route.role_in_apps)
    words += [f"unmasked_for={route.unmasked_for}"] * (route.unmasked_for is not DEPLOYER)
    words += [
        flag for flag in ("read_only_socket", "workers", "hijacks") if getattr(route, flag)
    ]
    return " ".join(words)


def access_rules() -> list[str]:
    """Describe each route that is open to more than admins."""
    return sorted(
        access_rule(r) for r in ROUTES if r.role is not ADMIN or r.workers or r.role_in_apps
    )


def test_access_rules_match_the_reviewed_list() -> None:
    advice = "if the change is intended, run `python -m tests.architecture.test_routes`"
    assert access_rules() == ACCESS_RULES.read_text().splitlines(), advice


def test_each_declaration_has_a_handler_and_each_handler_a_declaration() -> None:
    assert {*AGENT_HANDLERS, *MANAGER_HANDLERS} == set(map(str, ROUTES))


def test_agent_accepts_every_public_route_of_the_manager() -> None:
    refused = [r for r in ROUTES if AGENT_ROUTER.find(r.method, example(r.pattern)) is None]
    assert [str(route) for route in refused if not route.pattern.startswith("/internal/")] == []


def test_no_route_hides_another_in_any_order() -> None:
    for index in (ROUTES, RouteIndex(reversed(list(ROUTES)))):
        for route in ROUTES:
            found = index.find(route.method, example(route.pattern))
            assert found is not None
            assert found[0] is route


def test_viewers_only_read() -> None:
    routes = [route for route in ROUTES if route.role is VIEWER]
    assert {(r.method, r.hijacks) for r in routes} == {("GET", False), ("HEAD", False)}


def test_read_only_socket_allows_nothing_that_viewers_may_not_read() -> None:
    assert {(r.method, r.role) for r in ROUTES if r.read_only_socket} == {("GET", VIEWER)}


def test_unknown_route_is_for_admins() -> None:
    assert find_route("GET", "/shoal/v1/new")[0].role is ADMIN


if __name__ == "__main__":
    ACCESS_RULES.write_text("\n".join(access_rules()) + "\n")
