"""The manual's site has no broken link and no raw Markdown, and can be searched."""

import re
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import unquote, urlsplit

import pytest
from playwright.sync_api import expect

from scripts.docs_site import ROOT, run_generator
from tests.e2e.dashboard.browser import chromium
from tests.project_files import write_files

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

_RAW_MARKDOWN = re.compile(r"^(?:[-*] |\d+\. |\| |```).*|.*\]\(.*", re.MULTILINE)
_PHONE_WIDTH = 390


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("docs")
    assert run_generator(ROOT / "docs", directory) == 0
    return directory / "site"


@pytest.fixture(scope="module")
def articles(site: Path) -> dict[Path, str]:
    """Return each page's HTML, without the navigation."""
    found = {
        page: re.search(r"<article.*</article>", page.read_text(), re.DOTALL)[0]
        for page in site.rglob("index.html")
    }
    assert len(found) == len([*(ROOT / "docs").rglob("*.md")])
    return found


@pytest.fixture
def url(site: Path) -> Iterator[str]:
    handler = partial(SimpleHTTPRequestHandler, directory=site)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_links_and_images_lead_to_files_of_the_site(articles: dict[Path, str]) -> None:
    """The generator checks only links to Markdown files."""
    broken = []
    for page, text in articles.items():
        for link in map(urlsplit, re.findall(r'<\w[^>]* (?:href|src)="([^"]*)"', text)):
            target = page.parent / unquote(link.path)
            if not (link.scheme or target.is_file() or (target / "index.html").is_file()):
                broken.append((page.parent.name, link.path))
    assert broken == []


def test_lists_tables_and_links_are_rendered(articles: dict[Path, str]) -> None:
    """GitHub accepts a list without a blank line before it, but the generator does not."""
    raw = {
        page.parent.name: found
        for page, text in articles.items()
        if (found := _RAW_MARKDOWN.findall(re.sub(r"(?s)<code.*?</code>", "", text)))
    }
    assert raw == {}


def test_broken_anchor_fails_the_build(tmp_path: Path) -> None:
    write_files(tmp_path / "pages", {"README.md": "# A\n\n[B](b.md#none)\n", "b.md": "# B\n"})
    assert run_generator(tmp_path / "pages", tmp_path / "built") != 0


@pytest.mark.slow
def test_search_finds_a_guide_on_a_phone(url: str) -> None:
    with chromium() as browser:
        page = browser.new_page(viewport={"width": _PHONE_WIDTH, "height": 800})
        page.goto(f"{url}/tutorial/")
        assert page.evaluate("document.documentElement.scrollWidth") <= _PHONE_WIDTH
        page.locator("header label[for=__search]").click()
        page.get_by_role("combobox").press_sequentially("private registry")
        page.get_by_role("heading", name="Use a private registry").click()
        expect(page).to_have_url(re.compile(r"/guides/deploy/.*#use-a-private-registry$"))
