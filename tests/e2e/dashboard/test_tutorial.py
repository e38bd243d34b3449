"""The tutorial "From zero to production" in a browser, once the cluster exists.

The Compose file is the tutorial's own. Pebble stands in for Let's Encrypt, and rclone for S3.
The cluster is its own, because the tutorial begins with a new one: one manager, three with
`--full`.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import DESKTOP, Dashboard, shoal, sign_in_link
from tests.e2e.images.database_images import import_postgres
from tests.e2e.manual.images import load_small_images
from tests.e2e.manual.pages import TUTORIAL
from tests.integration.s3_server import KEYS, s3_server
from tests.polling import eventually
from tests.servers.acme_server import Pebble
from tests.servers.http_receiver import http_receiver
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

DOMAIN, PASSPHRASE = "notes.example.com", "a long passphrase of your own"
SLOW_MS = 240_000


@pytest.fixture
def new_cluster(images: None, pytestconfig: pytest.Config) -> Iterator[Cluster]:
    cluster = Cluster(f"bt{os.getpid() % 100000}")
    try:
        cluster.up(3 if pytestconfig.getoption("full") else 1, 0)
        load_small_images(cluster)
        import_postgres(cluster, "m1")
        yield cluster
    finally:
        cluster.sandbox("down")


@pytest.fixture
def pebble(new_cluster: Cluster, tmp_path: Path) -> Iterator[Pebble]:
    """Turns the ingress on with a Traefik and an ACME server that need no Internet."""
    address = new_cluster.hosts["m1"]["address"]
    with closing(Pebble(tmp_path, new_cluster.machine_address, address, 80)) as server:
        server.start()
        authority = (f"--acme-directory={server.directory}", f"--acme-ca={server.ca_file}")
        shoal(new_cluster, "ingress", "on", f"--traefik={tool('traefik')}", *authority)
        yield server


def compose_file() -> str:
    block = r'```yaml title="compose.yaml"\n(.*?)```'
    (text,) = re.findall(block, TUTORIAL.read_text(), re.DOTALL)
    return text.replace("build: .", "image: nginx\n    pull_policy: missing")


def test_tutorial_runs_in_the_browser_alone(
    new_cluster: Cluster,
    pebble: Pebble,
    open_dashboard: Callable[..., Dashboard],
    tmp_path: Path,
) -> None:
    dashboard = open_dashboard(sign_in_link(new_cluster, "m1"), viewport=DESKTOP)
    heading = dashboard.main.get_by_role("heading", level=1)
    expect(heading).to_have_text("Not ready for production")

    create_the_app(dashboard)
    psql(dashboard, "CREATE TABLE notes AS SELECT 'Buy ' || 'milk' AS body", "SELECT 1")
    add_the_domain(dashboard, new_cluster, pebble)
    scale(dashboard)
    with s3_server(tmp_path, new_cluster.machine_address) as bucket:
        schedule_backups(dashboard, bucket.endpoint)
        psql(dashboard, "DROP TABLE notes", "DROP TABLE")
        restore(dashboard)
        psql(dashboard, "SELECT body FROM notes", "Buy milk")
        add_an_alert_channel(dashboard, new_cluster)
        token = create_a_token(dashboard)
        assert "notes" in as_ci(new_cluster, token, "ps").stdout

        dashboard.go("/")
        if len(new_cluster.hosts) == 1:
            dashboard.follow("Run three managers")
            expect(dashboard.dialog).to_contain_text("Keep an odd number of managers")
            dashboard.go("/")
            dashboard.press("Skip")
        expect(heading).to_have_text("No problems")
        expect(dashboard.main.get_by_role("region", name="Apps")).to_contain_text(DOMAIN)

    serve_the_dashboard_on_a_domain(dashboard, new_cluster, pebble)
    dashboard.go("/users")
    dashboard.press("Revoke")
    dashboard.submit()
    eventually(lambda: as_ci(new_cluster, token, "ps").returncode, bool)


def create_the_app(dashboard: Dashboard) -> None:
    dashboard.follow("New app")
    dashboard.fill(Name="notes")
    dashboard.main.get_by_role("textbox", name="Compose file").fill(compose_file())
    dashboard.press("Review")
    dashboard.fill(MAIL_FROM="notes@example.com")
    dashboard.press("Continue")
    dashboard.press("Generate")
    dashboard.press("Continue")
    expect(dashboard.dialog.get_by_role("list", name="Effects")).to_contain_text("db")
    dashboard.submit(SLOW_MS)
    expect(dashboard.row("notes_web").first).to_contain_text("running")

    dashboard.follow("Environment")
    expect(dashboard.row("db_password")).to_contain_text("db, web")
    assert "notes@example.com" not in dashboard.page.content()
    dashboard.press("Show")
    expect(dashboard.row("MAIL_FROM")).to_contain_text("notes@example.com")


def psql(dashboard: Dashboard, statement: str, answer: str) -> None:
    """Type a statement into the shell of the database's task."""
    dashboard.go("/stacks/notes")
    dashboard.row("notes_db.1").get_by_role("link", name="Shell").click()
    terminal = dashboard.main.locator(".xterm-rows")
    expect(terminal).to_contain_text("#")
    dashboard.page.keyboard.type(f'psql -U postgres -c "{statement}" | sed "s/^ */> /"\n')
    expect(terminal).to_contain_text(f"> {answer}")


def add_the_domain(dashboard: Dashboard, cluster: Cluster, pebble: Pebble) -> None:
    dashboard.go("/stacks/notes/domains")
    dashboard.press("Add domain")
    dashboard.fill(Domain=DOMAIN)
    dashboard.dialog.get_by_label("Service").select_option("web")
    dashboard.submit(SLOW_MS)
    domain = dashboard.main.get_by_role("listitem", name=DOMAIN)
    expect(domain).to_contain_text("Pebble", timeout=SLOW_MS)

    url = dashboard.main.get_by_role("link", name="Open", exact=True).get_attribute("href")
    await_page(cluster, pebble, str(url), "demo/web")


def await_page(cluster: Cluster, pebble: Pebble, url: str, text: str) -> None:
    """Wait until the URL is served with a certificate from Pebble."""
    visit = ["curl", "-sS", "-m", "30", "--noproxy", "*", "--cacert", "/dev/stdin"]
    visit += ["--connect-to", f"::{cluster.hosts['m1']['address']}:", url]
    root = pebble.root()
    eventually(
        lambda: subprocess.run(visit, input=root, capture_output=True, text=True, check=False),
        lambda done: text in done.stdout,
        seconds=180,
        pause=0.5,
    )


def serve_the_dashboard_on_a_domain(
    dashboard: Dashboard, cluster: Cluster, pebble: Pebble
) -> None:
    dashboard.go("/domains")
    dashboard.press("Set domain")
    dashboard.fill(Domain="shoal.example.com")
    dashboard.submit()
    expect(dashboard.row("shoal.example.com")).to_contain_text("ready", timeout=SLOW_MS)
    await_page(cluster, pebble, "https://shoal.example.com", "<title>Shoal")


def scale(dashboard: Dashboard) -> None:
    dashboard.follow("Services")
    web = dashboard.main.get_by_role("table", name="Services").get_by_role(
        "row", name="notes_web"
    )
    web.get_by_role("button", name="Scale").click()
    dashboard.fill(Replicas="2")
    dashboard.submit()
    expect(web).to_contain_text("2/2")


def schedule_backups(dashboard: Dashboard, endpoint: str) -> None:
    dashboard.go("/")
    dashboard.main.get_by_role("region", name="Get ready").get_by_text(
        "Schedule backups"
    ).click()
    dashboard.fill(
        {
            "Bucket and path": "s3://bucket/shoal",
            "Access key ID": KEYS.access_key,
            "Secret access key": KEYS.secret_key,
            "Repeat the passphrase": PASSPHRASE,
        },
        Endpoint=endpoint,
        Passphrase=PASSPHRASE,
        When="0 0 1 1 *",  # not hourly: no backup may come between DROP TABLE and the restore
    )
    dashboard.submit()
    expect(dashboard.row("notes_data")).to_contain_text("backed up", timeout=SLOW_MS)
    expect(dashboard.row("notes_data")).to_contain_text("dump")


def restore(dashboard: Dashboard) -> None:
    dashboard.go("/stacks/notes/backups")
    dashboard.press("Restore…")
    dashboard.press("Review")
    expect(dashboard.dialog).to_contain_text("Volume notes_data on")
    dashboard.submit()
    progress = dashboard.main.get_by_role("region", name="Restore")
    expect(progress.locator(".badge")).to_have_text(re.compile("done|failed"), timeout=SLOW_MS)
    assert progress.locator(".badge").inner_text() == "done", progress.inner_text()
    expect(dashboard.row("before restore")).to_be_visible()


def add_an_alert_channel(dashboard: Dashboard, cluster: Cluster) -> None:
    dashboard.go("/")
    dashboard.follow("Add an alert channel")
    with http_receiver(cluster.machine_address) as receiver:
        dashboard.dialog.get_by_label("Type").select_option("ntfy")
        dashboard.fill(URL=f"{receiver.url}/ops")
        dashboard.submit()
        dashboard.press("Test")
        expect(dashboard.page.get_by_text("Test message sent to ntfy")).to_be_visible()
        assert receiver.requests


def create_a_token(dashboard: Dashboard) -> str:
    dashboard.go("/users")
    dashboard.press("Create token")
    dashboard.dialog.get_by_label("notes", exact=True).check()
    dashboard.dialog.locator("[type=submit]").click()
    token = dashboard.dialog.locator(".token code").inner_text()
    dashboard.press("Done")
    expect(dashboard.row("notes-ci")).to_be_visible()
    assert token not in dashboard.page.content()

    # From now on, the port asks for client certificates. New streams must still open.
    dashboard.expect_errors("WebSocket connection|ERR_CONNECTION|ERR_EMPTY_RESPONSE")
    psql(dashboard, "SELECT 6 * 7", "42")
    return token


def as_ci(cluster: Cluster, token: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Run `shoal` with nothing but the token."""
    environment = {"PATH": os.environ["PATH"], "SHOAL_TOKEN": token}
    command = [*cluster.shoal, *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
