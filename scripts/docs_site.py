"""Builds the manual as a site with search, into build/docs/site. A broken link fails the build.

The navigation follows docs/README.md, so a new page is listed only there.
"""

import argparse
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[1]
_INDEX = "README.md"
_PAGE_IN_LIST = re.compile(r"^- \[(.+?)\]\(([^)#]+\.md)\)", re.MULTILINE)
_INTERNALS = "Internals"
Entry = dict[str, "str | list[Entry] | list[str]"]


def navigation(docs: Path) -> Iterator[Entry]:
    """Yield the index's sections and subsections, with each page where it is first listed."""
    yield {"Home": _INDEX}
    listed: set[str] = set()
    for section in (docs / _INDEX).read_text().split("\n## ")[1:]:
        heading = section.partition("\n")[0]
        own_part, *subsections = section.split("\n### ")
        entries = _take_new_pages(own_part, listed)
        for subsection in subsections:
            if group := _take_new_pages(subsection, listed):
                entries.append({subsection.partition("\n")[0]: group})
        if heading == _INTERNALS:
            for title, folder in (("Design", "design"), ("Decision records", "adr")):
                pages = sorted(f"{folder}/{page.name}" for page in (docs / folder).glob("*.md"))
                entries.append({title: [page for page in pages if page not in listed]})
        if entries:
            yield {heading: entries}


def _take_new_pages(text: str, listed: set[str]) -> list[Entry]:
    """Return the pages that `text` lists and `listed` lacks, and add them to `listed`."""
    links = [link for link in _PAGE_IN_LIST.findall(text) if link[1] not in listed]
    listed.update(page for _, page in links)
    return [{title: page} for title, page in links]


def _settings(docs: Path) -> dict[str, object]:
    return {
        "site_name": "Shoal",
        "nav": list(navigation(docs)),
        "theme": {
            "font": False,  # the site loads nothing from other servers
            "features": ["content.code.copy", "navigation.footer", "search.highlight"],
        },
        "validation": {"invalid_links": True, "invalid_link_anchors": True},
        "markdown_extensions": [
            "tables",
            "pymdownx.highlight",
            "pymdownx.superfences",
            {"toc": {"permalink": True}},
        ],
    }


def run_generator(docs: Path, directory: Path, *, serve: bool = False) -> int:
    """Build `directory`/site, or serve it; return the generator's exit status."""
    if directory.exists():
        shutil.rmtree(directory)
    shutil.copytree(docs, directory / "docs")  # the generator reads only below its settings
    (directory / "mkdocs.yml").write_text(yaml.safe_dump(_settings(docs)))
    words = ["serve"] if serve else ["build", "--strict"]
    return subprocess.call([sys.executable, "-m", "zensical", *words], cwd=directory)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--serve", action="store_true", help="serve this build on localhost:8000"
    )
    sys.exit(run_generator(ROOT / "docs", ROOT / "build/docs", serve=parser.parse_args().serve))
