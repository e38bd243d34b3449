"""Which files of a commit concern an app."""

import pytest

from shoal.cli.compose.checkout import Checkout, confined_to
from shoal.cli.git_job.inputs import inputs_digest
from tests.project_files import project_of, write_files

COMPOSE = """
include: [../shared/db.yaml]
services:
  web:
    build:
      context: web
      dockerfile: ../../shared/Dockerfile
      additional_contexts: {lib: ../lib}
      secrets: [npm]
    env_file: link
    configs: [settings]
    volumes: ["${PWD}/site:/site", "../static:/static:ro", "seed:/seed", "/:/host"]
configs: {settings: {file: settings}}
secrets: {npm: {file: npmrc}}
volumes: {seed: {driver_opts: {o: bind, type: none, device: ./seed}}}
"""
FILES = {
    "shared/db.yaml": "services: {db: {image: a}}",
    "shared/Dockerfile": "FROM scratch",
    "shared/vars": "A=1",
    "app/compose.yaml": COMPOSE,
    "app/settings": "a",
    "app/web/.dockerignore": "*.md\n.dockerignore",
}
USED = (
    *FILES,
    "app/.env",
    "app/web/a/b",
    "lib/a",
    "app/npmrc",
    "app/site/a",
    "static/a",
    "app/seed/a",
)
UNUSED = ("README.md", "app/notes", "app/web/README.md", "library/a", "shared/other")


@pytest.mark.parametrize("changed", USED + UNUSED)
def test_digest_changes_with_the_files_that_the_project_reads(tmp_path, changed):
    write_files(tmp_path, FILES)
    (tmp_path / "app/link").symlink_to("../shared/vars")
    objects = dict.fromkeys(FILES, "1")
    with confined_to(checkout := Checkout(tmp_path)):
        project = project_of(tmp_path / "app", {})
        before = inputs_digest(checkout, objects, project)
        after = inputs_digest(checkout, objects | {changed: "2"}, project)
    assert (before != after) == (changed in USED)
