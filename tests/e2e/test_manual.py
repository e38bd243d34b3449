"""Runs the commands of the manual, and compares their output with the pages.

`tests/e2e/manual/pages.py` describes the markup. With `--rewrite-manual`, output that differs
is written into the pages instead. These tests have sandboxes of their own, because listings and
the first deploy with a domain would show what other tests have done to the shared cluster.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.images.database_images import POSTGRES, import_postgres
from tests.e2e.manual.following import follow, run_hidden
from tests.e2e.manual.images import load_small_images
from tests.e2e.manual.pages import (
    TUTORIAL,
    FileBlock,
    HiddenCommand,
    find_sequences,
    read_steps,
)
from tests.e2e.manual.terminal import Terminal
from tests.polling import eventually
from tests.servers.git_server import git_server
from tests.tools import tool

# One page waits up to five minutes for a scheduled backup.
pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

SEQUENCES = find_sequences(ROOT / "docs")
INSTALL = ROOT / "docs" / "guides" / "install.md"
GIT_GUIDE = ROOT / "docs" / "guides" / "deploy-from-git.md"
START_INGRESS = "shoal ingress on; shoal ingress ca >.ca.pem; export CURL_CA_BUNDLE=~/.ca.pem"
REMOVE_APPS = """
for app in $(shoal ps --all | awk 'NR > 1 { print $1 }'); do shoal app rm --yes $app; done
for kind in service secret config; do
    docker $kind ls --format '{{.Name}}' | sed /^shoal-ingress/d | xargs -r docker $kind rm
done
"""


def sandbox(prefix: str, *flags: str) -> Iterator[Cluster]:
    tool("traefik")
    cluster = Cluster(f"{prefix}{os.getpid() % 100000}")
    try:
        cluster.up(1, 2, *flags)
        load_small_images(cluster)
        yield cluster
    finally:
        cluster.sandbox("down")


@pytest.fixture
def new_hosts(images: None) -> Iterator[Cluster]:
    """m1, w1 and w2, in no cluster yet."""
    yield from sandbox("gs", "--bare")


@pytest.fixture(scope="module")
def manual_cluster(images: None) -> Iterator[Cluster]:
    """The cluster that the installation guide forms by hand: m1, w1 and w2."""
    yield from sandbox("gm")


@pytest.fixture
def terminal(manual_cluster: Cluster, tmp_path: Path) -> Iterator[Terminal]:
    """A shell in an empty directory, with the ingress on. Cleans up apps and volumes."""
    terminal = Terminal(manual_cluster, tmp_path)
    run_hidden(terminal, HiddenCommand(START_INGRESS, repeat=True))
    yield terminal
    run_hidden(terminal, HiddenCommand(REMOVE_APPS, repeat=False))
    for node in manual_cluster.hosts:
        eventually(partial(remove_volumes, manual_cluster, node), lambda left: not left)


def remove_volumes(cluster: Cluster, node: str) -> list[str]:
    if volumes := cluster.docker(node, "volume", "ls", "-q").split():
        cluster.run(node, "volume", "rm", *volumes)  # fails until their containers are gone
    return volumes


@pytest.mark.slow
def test_getting_started(
    new_hosts: Cluster, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    (pages,) = (pages for pages in SEQUENCES if pages[0] == INSTALL)
    follow(pages, Terminal(new_hosts, tmp_path), pytestconfig)


@pytest.mark.parametrize(
    "pages",
    [pages for pages in SEQUENCES if pages[0] not in (INSTALL, TUTORIAL)],
    ids=lambda pages: "+".join(page.stem for page in pages),
)
@pytest.mark.slow
def test_page(
    pages: list[Path],
    manual_cluster: Cluster,
    terminal: Terminal,
    pytestconfig: pytest.Config,
) -> None:
    files = (step for page in pages for step in read_steps(page) if isinstance(step, FileBlock))
    if any(POSTGRES in file.text for file in files):
        import_postgres(manual_cluster, "m1")
    with serving_git(manual_cluster, terminal) if GIT_GUIDE in pages else nullcontext():
        follow(pages, terminal, pytestconfig)


@contextmanager
def serving_git(cluster: Cluster, terminal: Terminal) -> Iterator[None]:
    """Serve the empty repository of the guide, which reaches the server's files from home."""
    with git_server(cluster.machine_address) as server:
        terminal.real_values["git@git.example.com:acme/shop.git"] = server.create(
            "acme/shop"
        ).ssh_url
        links = f"ln -s {server.root} git-server; ln -s {server.place}/authorized_keys ."
        run_hidden(terminal, HiddenCommand(links, repeat=False))
        try:
            yield
        finally:
            terminal.run("shoal git rm shop")
