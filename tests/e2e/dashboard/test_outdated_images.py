"""The view *Updates*."""

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import sign_in_link
from tests.e2e.published_apps import REGISTRY, published_apps

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.usefixtures("images")
def test_only_the_buttons_ask_registries(tmp_path, open_dashboard):
    with published_apps(tmp_path) as apps:
        apps.publish("demo/web:1", "web:1.4", "db:16", "gone:1")
        apps.deploy(
            "wiki", web=f"{REGISTRY}/web:1.4", db=f"{REGISTRY}/db:16", old=f"{REGISTRY}/gone:1"
        )
        apps.publish("demo/web:2", "web:1.4", "web:1.5", "web:2.0")
        (tmp_path / "data/docker/registry/v2/repositories/gone").rename(tmp_path / "gone")
        apps.new_requests()
        dashboard = open_dashboard(sign_in_link(apps.cluster, "m1"))
        dashboard.await_state()
        dashboard.go("/updates")
        expect(dashboard.row("wiki/web")).to_contain_text("not checked yet")
        assert not apps.new_requests()
        dashboard.press("Check now")
        expect(dashboard.row("wiki/web")).to_contain_text("new digest, 1.5, 2.0")
        expect(dashboard.row("wiki/db")).to_contain_text("up to date")
        expect(dashboard.row("wiki/old")).to_contain_text("has no tag 1 of gone")
        dashboard.press("Turn on")
        expect(dashboard.main).to_contain_text("nobody gets the summary")
        dashboard.press("Turn off")
        expect(dashboard.main).to_contain_text("only when someone runs a check")
        dashboard.page.set_viewport_size({"width": 390, "height": 800})
        assert not dashboard.overflows()
        dashboard.page.close()
