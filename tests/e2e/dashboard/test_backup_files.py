"""The dashboard lists the files of a backup, and downloads them."""

import tarfile

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import PHONE
from tests.e2e.test_files_from_backups import APP, PHOTO, damaged_photo, laptop  # noqa: F401 - a fixture

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


def test_files_of_a_backup_are_shown_as_text_and_downloaded(dashboard, laptop):  # noqa: F811
    def save(button):
        with dashboard.page.expect_download() as begun:
            button.click()
        return begun.value

    dashboard.go(f"/stacks/{APP}/backups")
    expect(dashboard.row("manual")).to_be_visible()
    dashboard.main.get_by_role("button", name="Files…").last.click()
    dashboard.dialog.get_by_label("Volume").select_option(f"{APP}_photos")
    dashboard.press("2026")
    expect(dashboard.row("<b>")).to_contain_text("&=%20.jpg")

    odd = save(dashboard.row("<b>").get_by_role("button", name="Download"))
    assert odd.path().read_text() == "odd"
    folder = save(dashboard.dialog.get_by_role("button", name="Download this folder"))
    with tarfile.open(folder.path()) as archive:
        assert archive.extractfile("2026/photo").read() == PHOTO
    assert folder.suggested_filename == "2026.tar"

    dashboard.expect_errors("ERR_INCOMPLETE_CHUNKED|ERR_CONTENT_LENGTH|status of 4")
    saved = []
    dashboard.page.on("download", lambda download: saved.append(download))
    with damaged_photo(laptop):
        dashboard.dialog.get_by_role("row", name="photo").get_by_role(
            "button", name="Download"
        ).click()
        expect(dashboard.dialog.get_by_role("alert")).to_be_visible()
    assert saved == []

    dashboard.page.set_viewport_size(PHONE)
    too_large = {"X-Shoal-Content-Size": str(10**10)}
    dashboard.page.route(
        "**/archive?*", lambda route: route.fulfill(headers=too_large), times=1
    )
    dashboard.press("Download this folder")
    expect(dashboard.dialog).to_contain_text(f"{APP}/{APP}_photos:/2026 .")
    assert not dashboard.overflows()
