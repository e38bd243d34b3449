"""Which apps a limited user's request may reach."""

import pytest

from manager.automation.review_apps.rights import apps_for_request
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.apps.settings import AppSettings
from shoal.model.git.reviews import ReviewApp, review_app_name, review_header
from tests.builders import tables

ONE, TWO, NEW, TAKEN = (review_app_name("shop", name) for name in ("1", "2", "new", "taken"))
VIEW = tables(
    ReviewApp(id=ReviewApp.id_for(ONE), app="shop", name="1"),
    ReviewApp(id=ReviewApp.id_for(TWO), app="shop", name="2"),
    AppSettings(id=AppSettings.id_for(TAKEN), sealed_text=b""),
)


def reached(granted, route=shoal_routes.APP_DEPLOY, app="", review=""):
    header = review and review_header("shop", review)
    return set(apps_for_request(VIEW, (granted,), route, app, header)) - {granted}


@pytest.mark.parametrize(
    ("granted", "apps"),
    [("shop", {ONE, TWO}), ("shop:review", {ONE, TWO}), (ONE, set()), ("blog", set())],
)
def test_review_apps_come_with_their_app_or_its_scope(granted, apps):
    assert reached(granted) == reached(granted, app="shop", review="2") == apps


def test_shared_settings_come_with_the_app_only():
    assert "shop:review" in reached("shop", app="shop:review")
    assert not reached(ONE, app="shop:review")
    assert not reached(ONE, app=f"{ONE}:review")


def test_cache_of_a_build_does_not_depend_on_the_review_apps():
    assert not reached("shop", docker_routes.BUILDKIT_GRPC)
    assert ONE in reached("shop", docker_routes.BUILDKIT_GRPC, review="1")


def test_only_a_dry_run_reaches_a_free_name():
    assert NEW in reached("shop", shoal_routes.APP_PLAN, review="new")
    assert NEW not in reached("shop", shoal_routes.APP_DEPLOY, review="new")
    assert TAKEN not in reached("shop", shoal_routes.APP_PLAN, review="taken")
    assert not reached(ONE, shoal_routes.APP_PLAN, review="new")
