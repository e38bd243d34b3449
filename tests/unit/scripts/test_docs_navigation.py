"""The site's navigation follows the headings and lists of the manual's index."""

from pathlib import Path

from scripts.docs_site import navigation

_INDEX = """# Manual

## Guides

- [Deploy](deploy.md)

## Reference

- [Commands](cli.md)

### Data

- [Volumes](volumes.md)
- [Deploy again](deploy.md)

### Only repeated pages

- [Volumes again](volumes.md)
"""


def test_subsections_become_groups_and_each_page_is_listed_once(tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text(_INDEX)
    assert list(navigation(tmp_path)) == [
        {"Home": "README.md"},
        {"Guides": [{"Deploy": "deploy.md"}]},
        {"Reference": [{"Commands": "cli.md"}, {"Data": [{"Volumes": "volumes.md"}]}]},
    ]
