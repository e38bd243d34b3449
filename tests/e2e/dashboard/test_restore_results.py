"""What the pages say after restores that fail, crash the app, or leave a copy behind."""

import re
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import DESKTOP, PHONE
from tests.e2e.test_forward_and_cp import Laptop
from tests.e2e.test_lost_hosts import await_down, running
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

APP, VOLUME = "shelf", "shelf_data"
PASSPHRASE, YEARLY = "a long passphrase", "0 0 1 1 *"
SLOW_MS = 180_000
COMPOSE = """
    services:
      db:
        image: busybox
        init: true
        command: [sh, -c, "if grep bad /data/note; then sleep 8; exit 3; fi; exec sleep 9999"]
        volumes: ["data:/data"]
        deploy:
          update_config: {monitor: 1s}
          restart_policy: {delay: 15s}
    volumes: {data: {}}
"""


@pytest.fixture(scope="module")
def cluster(images):
    """A cluster of its own, because one test loses a node."""
    with running(1, 1) as hosts:
        hosts.load("busybox-latest")
        yield hosts


@pytest.fixture(scope="module")
def laptop(cluster, tmp_path_factory):
    """The app runs on w1, and has a backup."""
    write_files(folder := tmp_path_factory.mktemp("project") / APP, {"compose.yaml": COMPOSE})
    found = Laptop(
        folder,
        DOCKER_HOST=cluster.hosts["m1"]["docker_host"],
        SHOAL_BACKUP_PASSPHRASE=PASSPHRASE,
    )
    cluster.docker("m1", "node", "update", "--availability=pause", "m1")
    found.run("deploy")
    cluster.docker("m1", "node", "update", "--availability=active", "m1")
    in_db(found, "head -c 1000000 /dev/urandom >/data/photo; echo first >/data/note")
    found.run("backup", "schedule", YEARLY, "--to", folder.parent / "backups", "--volumes", APP)
    return found


def in_db(laptop, script):
    return laptop.run("exec", "db", "sh", "-c", script)[0].strip()


@contextmanager
def damaged_backup(laptop):
    data = laptop.folder.parent / f"backups/volumes/{VOLUME}/data"
    pack = max(data.glob("*/*"), key=lambda file: file.stat().st_size)
    intact = pack.read_bytes()
    changed = bytearray(intact)
    changed[len(changed) // 2] ^= 1
    pack.write_bytes(changed)
    try:
        yield
    finally:
        pack.write_bytes(intact)


def fits_a_phone(dashboard):
    dashboard.page.set_viewport_size(PHONE)
    overflows = dashboard.overflows()
    dashboard.page.set_viewport_size(DESKTOP)
    return not overflows


def test_failed_restore_marks_its_backup_and_not_the_app(dashboard, laptop):
    problem = dashboard.main.get_by_role("article", name=f"The restore of {APP} has failed")
    in_db(laptop, "echo second >/data/note")
    with damaged_backup(laptop):
        assert "No volume was changed" in laptop.refusal("app", "restore", "--yes")
        dashboard.go(f"/stacks/{APP}/backups")
        expect(dashboard.row(VOLUME).first).to_contain_text("damaged")
        expect(dashboard.row("may be damaged")).to_be_visible()
        assert fits_a_phone(dashboard)
        assert "could not read the backup" in laptop.refusal("backup", "status")

        dashboard.go(f"/stacks/{APP}")
        expect(problem).to_be_visible()
        services = dashboard.main.get_by_role("table", name="Services")
        expect(services).to_contain_text("running")
        expect(dashboard.main).not_to_contain_text("failing")
        assert fits_a_phone(dashboard)
        dashboard.press("Keep the present data")
        dashboard.submit()
        expect(problem).to_have_count(0)
        assert in_db(laptop, "cat /data/note") == "second"
        laptop.refusal("app", "restore", "--yes")

    problem.get_by_role("button", name="Try again").click()
    dashboard.submit(SLOW_MS)
    expect(problem).to_have_count(0)
    assert in_db(laptop, "cat /data/note") == "first"
    dashboard.go(f"/stacks/{APP}/backups")
    expect(dashboard.row(VOLUME).first).to_contain_text("backed up")
    dashboard.go(f"/stacks/{APP}/timeline")
    expect(dashboard.main.get_by_role("listitem")).to_contain_text(
        [f"{APP} was restored", re.compile("had a restore that failed.*no volume was changed")]
    )


def test_restore_is_in_activity_and_a_later_crash_offers_its_undo(dashboard, laptop):
    in_db(laptop, "echo bad >/data/note")
    laptop.run("app", "backup")
    in_db(laptop, "echo good >/data/note")
    laptop.run("app", "restore", "--yes")
    dashboard.go("/timeline/deploys")
    newest = dashboard.main.get_by_role("listitem").first
    expect(newest).to_contain_text(re.compile(f"{APP} was restored.*has the replaced data"))
    assert fits_a_phone(dashboard)

    dashboard.go(f"/stacks/{APP}")
    problem = dashboard.main.get_by_role("article").filter(has_text="Undo the restore")
    expect(problem).to_contain_text(f"The data of {APP} was restored")
    expect(problem).not_to_contain_text("Compose file")
    assert fits_a_phone(dashboard)
    dashboard.press("Undo the restore")
    dashboard.submit(SLOW_MS)
    expect(problem).to_have_count(0)
    assert in_db(laptop, "cat /data/note") == "good"
    laptop.run("app", "backup")


def test_form_offers_the_settings_of_the_schedule_that_was_turned_off(
    cluster, dashboard, laptop
):
    place = str(laptop.folder.parent / "backups")
    laptop.run("backup", "off")
    assert PASSPHRASE not in str(cluster.call("m1", "/shoal/v1/backup"))
    before = f"Before:   {YEARLY}, to {place}, with the volumes of {APP}"
    assert before in laptop.run("backup", "status", status=1)[0]
    dashboard.go("/backups")
    dashboard.press("Schedule backups")
    fields = dashboard.dialog.get_by_role("textbox")
    expect(fields.and_(dashboard.page.get_by_label("Directory"))).to_have_value(place)
    expect(dashboard.dialog.get_by_label("When")).to_have_value(YEARLY)
    expect(dashboard.dialog.get_by_label(APP, exact=True)).to_be_checked()
    expect(dashboard.dialog.get_by_label("Passphrase", exact=True)).to_have_value("")
    assert fits_a_phone(dashboard)
    dashboard.fill({"Repeat the passphrase": PASSPHRASE}, Passphrase=PASSPHRASE)
    dashboard.submit(SLOW_MS)
    expect(dashboard.row(VOLUME)).to_contain_text("backed up", timeout=SLOW_MS)
    volumes = cluster.call("m1", "/shoal/v1/backup/volumes")
    assert (volumes["Cron"], volumes["Selection"]["Apps"]) == (YEARLY, [APP])

    dashboard.go("/timeline/audit")
    expect(dashboard.main).to_contain_text("backup schedule removed", ignore_case=True)
    expect(dashboard.main).not_to_contain_text(re.compile("due at|schedule scheduled"))
    assert fits_a_phone(dashboard)


def test_requests_and_shell_show_that_they_are_loading(cluster, open_dashboard, laptop):
    """The page's own streams for these get no answer; all others reach the manager."""

    def hold_back(socket):
        server = socket.connect_to_server()
        is_held = re.compile(r"/shoal/v1/requests|/exec/").search
        socket.on_message(lambda message: is_held(str(message)) or server.send(message))

    dashboard = open_dashboard(laptop.json("dashboard")["url"], viewport=DESKTOP)
    dashboard.await_state()
    shell = (
        f"/tasks/{cluster.docker('m1', 'service', 'ps', '-q', f'{APP}_db').split()[0]}/shell"
    )
    dashboard.go(shell)
    expect(dashboard.main.locator(".shell")).to_contain_text("#")
    expect(dashboard.main).not_to_contain_text("Connecting")

    dashboard.page.route_web_socket("**/stream", hold_back)
    dashboard.page.reload()
    expect(dashboard.main.get_by_text("Connecting…")).to_be_visible()
    assert fits_a_phone(dashboard)
    dashboard.go(f"/stacks/{APP}/requests")
    expect(dashboard.main.locator(".requests")).to_contain_text("Loading…")
    assert fits_a_phone(dashboard)


def test_copy_on_a_node_that_returns_is_marked_and_can_be_removed(cluster, dashboard, laptop):
    cluster.sandbox("kill", "w1")
    await_down(cluster, "w1")
    laptop.run("app", "restore", "--lost", "--yes")
    cluster.sandbox("start", "w1")
    eventually(lambda: laptop.run("volume", "ls")[0], lambda text: "outdated" in text)
    eventually(lambda: cluster.docker("w1", "ps", "-q"), lambda ids: not ids.strip())

    dashboard.go("/volumes")
    outdated = dashboard.row("outdated on w1")
    expect(outdated).to_be_visible()
    expect(outdated).not_to_contain_text(f"{APP}_db")
    expect(dashboard.row(VOLUME).get_by_role("button", name="Remove")).to_have_count(1)
    assert fits_a_phone(dashboard)
    dashboard.page.set_viewport_size(PHONE)
    remove = outdated.get_by_role("button", name="Remove")
    expect(remove).to_be_in_viewport(ratio=1)
    remove.click()
    expect(dashboard.dialog).to_contain_text("from w1")
    dashboard.submit()
    expect(dashboard.row(VOLUME)).to_have_count(1)
    assert VOLUME not in cluster.docker("w1", "volume", "ls")
    assert in_db(laptop, "ls /data").split() == ["note", "photo"]
