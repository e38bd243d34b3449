"""Sign-in, roles, and isolation of sessions from the pages of published services."""

import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import PHONE, Dashboard, shoal, sign_in_link
from tests.e2e.dashboard.workloads import NOWHERE, Workloads
from tests.integration.access.oidc_provider import oidc_provider
from tests.polling import eventually
from tests.servers.tls_authority import TlsAuthority

pytestmark = [pytest.mark.e2e, pytest.mark.root]

PORT = 18385
HOSTILE_PAGE = """async (origin) => {
  const frame = Object.assign(document.createElement("iframe"), { src: origin });
  await new Promise((loaded) => { frame.onload = loaded; document.body.append(frame); });
  const options = { credentials: "include" };
  const blind = { ...options, method: "POST", mode: "no-cors" };
  await fetch(`${origin}/auth/logout`, blind).catch(String);
  const socket = new WebSocket(`${origin.replace("https", "wss")}/stream`);
  return [
    await new Promise((end) => (socket.onopen = socket.onerror = (event) => end(event.type))),
    await fetch(`${origin}/api/swarm`, options).then(() => "read", () => "refused"),
    document.cookie,
    localStorage.length,
  ];
}"""


def test_user_is_added_signs_in_at_any_manager_and_is_removed(
    cluster: Cluster, dashboard: Dashboard, open_dashboard: Callable[..., Dashboard]
) -> None:
    dashboard.go("/users")
    dashboard.press("Add user")
    dashboard.dialog.get_by_label("Username").fill("guest")
    dashboard.dialog.get_by_label("Password").fill("correct horse")
    dashboard.submit()
    last = max(name for name in cluster.hosts if name.startswith("m"))
    eventually(lambda: cluster.call(last, "/shoal/v1/access"), lambda a: a and a["listening"])
    guest = open_dashboard(
        f"https://{cluster.hosts[last]['address']}:2385/#/users", viewport=PHONE
    )
    guest.expect_errors("status of 401|WebSocket")
    guest.page.get_by_label("Username").fill("guest")
    for password, text in (
        ("wrong", "wrong user name or password"),
        ("correct horse", "but not secrets"),
    ):
        guest.page.get_by_label("Password").fill(password)
        guest.press("Sign in")
        expect(guest.main).to_contain_text(text)
        assert not guest.overflows()
    guest.press("Change password")
    guest.dialog.get_by_label("Current password").fill("correct horse")
    guest.dialog.get_by_label("New password").fill("battery staple")
    guest.submit()
    guest.press("Menu")
    guest.press("Sign out")
    dashboard.row("guest").get_by_role("button", name="Edit").click()
    dashboard.dialog.get_by_label("Role").select_option("deployer")
    dashboard.submit()
    guest.page.get_by_label("Username").fill("guest")
    guest.page.get_by_label("Password").fill("battery staple")
    guest.press("Sign in")
    expect(guest.main).to_contain_text("Can deploy")
    token = guest.page.evaluate("JSON.parse(localStorage['shoal.session']).token")
    read = "t => fetch('/api/nodes', {headers: {Authorization: `Bearer ${t}`}}).then(r => r.ok)"
    assert dashboard.page.evaluate(read, token)
    dashboard.row("guest").get_by_role("button", name="Remove").click()
    dashboard.submit()
    expect(guest.page.get_by_role("button", name="Sign in")).to_be_visible()


def test_page_on_published_port_cannot_access_dashboard_session(
    cluster: Cluster, dashboard: Dashboard
) -> None:
    cluster.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name=neighbour"),
        *(f"--publish={PORT}:80", "--stop-signal=KILL", "busybox", "sh", "-c"),
        "echo '<p>neighbour' > /index.html; exec httpd -f -h /",
    )
    try:
        eventually(lambda: cluster.get("m1", PORT), lambda text: "neighbour" in text)
        other = dashboard.page.context.new_page()
        visit = other.goto(f"http://{cluster.hosts['m1']['address']}:{PORT}/")
        assert visit is not None
        assert not {"cookie", "authorization"} & visit.request.all_headers().keys()
        assert other.evaluate(HOSTILE_PAGE, dashboard.origin) == ["error", "refused", "", 0]
        frame = other.frame_locator("iframe").locator("html")
        expect(frame).to_have_js_property("baseURI", "chrome-error://chromewebdata/")
        # including secure cookies, which a TLS service would get
        assert other.context.cookies() == []
        dashboard.page.reload()
        dashboard.await_state()
    finally:
        cluster.docker("m1", "service", "rm", "neighbour")


@pytest.mark.slow
def test_single_sign_on_redirects_to_the_requested_view(
    cluster: Cluster,
    dashboard: Dashboard,
    open_dashboard: Callable[..., Dashboard],
    tmp_path: Path,
) -> None:
    authority, tls = TlsAuthority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.sign("provider", address=cluster.machine_address))
    with oidc_provider(cluster.machine_address, tls) as provider:
        flags = (f"--issuer={provider.url}", f"--ca={authority.file}", "--deployer=staff")
        shoal(
            cluster,
            "access",
            "oidc",
            *flags,
            "--client-id=shoal",
            "--client-secret",
            stdin="hush",
        )
        try:
            dashboard.go("/users")
            expect(dashboard.main).to_contain_text(provider.url)
            guest = open_dashboard(f"{dashboard.origin}/#/users")
            guest.expect_errors("status of 40[13]|WebSocket")
            guest.press("Use single sign-on")
            expect(guest.main.get_by_role("alert")).to_contain_text("role")
            provider.claims = {"groups": ["staff"]}
            guest.press("Use single sign-on")
            expect(guest.main).to_contain_text("Can deploy")
        finally:
            shoal(cluster, "access", "oidc", "off")
    expect(guest.page.get_by_role("button", name="Sign in")).to_be_visible()


@pytest.fixture
def user(cluster: Cluster, tmp_path: Path) -> Iterator[str]:
    """A deployer, whose certificate is in `tmp_path`."""
    shoal(cluster, "access", "add", "release", "--role=deployer", f"--dir={tmp_path}")
    yield "release"
    shoal(cluster, "access", "rm", "release")


@pytest.mark.slow
def test_client_certificate_signs_in_and_invalid_code_keeps_the_session(
    user: str, dashboard: Dashboard, open_dashboard: Callable[..., Dashboard], tmp_path: Path
) -> None:
    files = {"certPath": tmp_path / "cert.pem", "keyPath": tmp_path / "key.pem"}
    guest = open_dashboard(
        dashboard.origin,
        client_certificates=[{"origin": dashboard.origin, **files}],
        ignore_https_errors=True,
    )
    guest.expect_errors("status of 401")
    guest.press("Use my certificate")
    expect(guest.page.get_by_role("banner")).to_contain_text(user)
    guest.go("/login?code=spent")
    expect(guest.main.get_by_role("alert")).to_contain_text("shoal dashboard")
    guest.follow(f"Continue as {user}")
    guest.await_state()


@pytest.mark.slow
def test_deployer_cannot_add_privileges_and_viewer_is_read_only(
    cluster: Cluster, workloads: Workloads, user: str, open_dashboard: Callable[..., Dashboard]
) -> None:
    workloads.create("theirs", "-e", "WORD=alpha")
    guest = open_dashboard(sign_in_link(cluster, "m1", f"--user={user}"))
    guest.expect_errors("status of 403")
    guest.await_state()
    guest.go("/services/theirs/spec")
    guest.edit("    image:", "    cap_add: [NET_ADMIN]\n    image:")
    guest.press("Review changes")
    guest.press("Apply")
    expect(guest.dialog.get_by_role("alert")).to_contain_text("deployer")
    guest.press("Cancel")
    guest.press("Discard")
    guest.edit("alpha", "beta")
    guest.press("Review changes")
    guest.submit()
    assert workloads.environment("theirs") == "WORD=beta"
    guest.follow("Activity")
    expect(guest.main).to_contain_text(f"by {user}")

    workloads.update("theirs", "--constraint-add", NOWHERE[1])
    guest.go("/services/theirs")
    shoal(cluster, "access", "update", user, "--role=viewer")
    expect(guest.page.get_by_role("banner")).to_contain_text("viewer")
    expect(guest.main.get_by_role("article")).to_contain_text("docker service")
    for label in ("Scale", "Restart", "Remove", "Roll back"):
        expect(guest.main.get_by_role("button", name=label)).to_have_count(0)
    assert guest.unexpected_errors() == []  # from here on, a 403 fails the test
    menu = guest.page.get_by_role("navigation", name="Main")
    expect(menu.get_by_role("link", name="Users")).to_be_visible()  # a service is under "More"
    for view in reversed(menu.get_by_role("link").all()):
        view.click()
        expect(view).to_have_attribute("aria-current", "page")
        expect(guest.main.locator(".loading, [role=alert]")).to_have_count(0)
