"""Every action on a replicated volume in the dashboard, on a cluster of its own."""

import os
from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Locator, expect

from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.dashboard.browser import PHONE, Dashboard, sign_in_link
from tests.polling import eventually
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900), pytest.mark.slow]

PATIENCE_MS = 180_000


@pytest.fixture
def pair(images: None) -> Iterator[Cluster]:
    """A service with the plain volume `data` on w1. The manager runs no tasks."""
    cluster = Cluster(f"dv{os.getpid() % 100000}")
    try:
        cluster.up(1, 2)
        for node in ("w1", "w2"):
            cluster.docker(node, "load", "-qi", str(ROOT / "build/images/busybox-latest.tar"))
        cluster.docker("m1", "node", "update", "--availability=drain", "m1")
        cluster.docker(
            "w1", "run", "--rm", "-v", "data:/data", "busybox", "touch", "/data/kept"
        )
        create = ("service", "create", "-d", "--no-resolve-image", "--init", "--name=db")
        cluster.docker("m1", *create, "--mount=src=data,dst=/data", "busybox", "sleep", "9999")
        with watchdog(cluster.run_directory("w1").parents[1], 900):
            yield cluster
    finally:
        cluster.sandbox("down")


def copies(dashboard: Dashboard) -> Locator:
    return dashboard.main.get_by_role("table", name="Copies")


def await_copies(dashboard: Dashboard, *texts: str) -> None:
    for text in texts:
        expect(copies(dashboard)).to_contain_text(text, timeout=PATIENCE_MS)


def change(dashboard: Dashboard, label: str, effect: str, **fields: str) -> None:
    """Press a button, fill its form if it has one, and confirm the effects."""
    dashboard.main.get_by_role("button", name=label, exact=True).click(timeout=PATIENCE_MS)
    if fields:
        for name, value in fields.items():
            field = dashboard.dialog.locator(f"[name={name}]")
            field.select_option(value) if name == "Node" else field.fill(value)
        dashboard.press("Review")
    expect(dashboard.dialog).to_contain_text(effect)
    expect(dashboard.dialog.locator("[type=submit]")).to_have_text(label)
    dashboard.submit(PATIENCE_MS)


def files_on(cluster: Cluster, node: str) -> str:
    (container,) = eventually(lambda: cluster.containers_on(node, "db"), bool, 180)
    return cluster.docker(node, "exec", container, "ls", "/data")


def test_volume_is_converted_moved_promoted_and_removed(
    pair: Cluster, open_dashboard: Callable[..., Dashboard]
) -> None:
    assert files_on(pair, "w1") == "kept"
    dashboard = open_dashboard(sign_in_link(pair, "m1"))
    dashboard.await_state()
    dashboard.go("/volumes")
    change(dashboard, "Replicate", "db", Size="64m")
    await_copies(dashboard, "w1in use", "w2current")
    change(dashboard, "Move", "db", Node="w2")
    await_copies(dashboard, "w2in use", "w1current")
    assert files_on(pair, "w2") == "kept"
    change(dashboard, "Stop replicating", "db")
    expect(copies(dashboard)).to_have_count(0, timeout=PATIENCE_MS)
    assert files_on(pair, "w2") == "kept"
    change(dashboard, "Replicate", "db", Size="64m")
    await_copies(dashboard, "w2in use", "w1current")

    pair.sandbox("kill", "w1")
    await_copies(dashboard, "one copy only", "w1down, stale")
    dashboard.go("/")
    expect(dashboard.main).to_contain_text("Volume data has one copy only")
    dashboard.go("/volumes")
    pair.sandbox("kill", "w2")
    pair.sandbox("start", "w1")
    await_copies(dashboard, "unavailable", "w1stale")
    dashboard.page.set_viewport_size(PHONE)
    assert not dashboard.overflows()
    change(dashboard, "Promote", "lost", Node="w1")
    assert files_on(pair, "w1") == "kept"

    pair.docker("m1", "service", "rm", "db")
    eventually(lambda: not pair.docker("w1", "ps", "-aq"), bool, 180)
    change(dashboard, "Remove", "data will be lost")
    expect(copies(dashboard)).to_have_count(0, timeout=PATIENCE_MS)
