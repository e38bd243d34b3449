"""Ordinary edits of an app, and their rollbacks, lose no request or announce their gap.

The rows are in `edits/table.py`. Those that `-k` selects run side by side on one cluster, each
as an app of its own. `-rP` also shows the commands' output and the visits of rows that pass.
"""

import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.edits.owner import Owner
from tests.e2e.edits.projects import Edit, Outcome, build_program
from tests.e2e.edits.table import EDITS
from tests.e2e.test_deploy import Folder
from tests.tools import tool

# A Traefik that gets no processor time misses its 2 s limit for connecting, and answers 504.
pytestmark = [
    *(pytest.mark.slow, pytest.mark.root, pytest.mark.alone, pytest.mark.e2e),
    pytest.mark.timeout(900),
]

APPS_AT_ONCE = 10

Runs = dict[str, tuple[Owner, Future[None]]]


def _is_quick(edit: Edit) -> bool:
    return not edit.default_canary and edit.outcome is not Outcome.FAILED


@pytest.fixture(scope="module")
def nodes(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a manager and a worker, both with the ingress and the program's images."""
    cluster, directory = Cluster(f"ed{os.getpid() % 100000}"), tmp_path_factory.mktemp("image")
    try:
        cluster.up(1, 1)
        build_program(cluster, directory)
        Folder(cluster, directory, "m1").shoal("ingress", "on", f"--traefik={tool('traefik')}")
        yield cluster
    finally:
        cluster.sandbox("down")


@pytest.fixture(scope="module")
def runs(
    nodes: Cluster, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Runs]:
    """Start the selected edits; the slow ones first, so that all end at about the same time."""
    items: list[Any] = [item for item in request.session.items if item.path == request.path]
    edits = [item.callspec.params["edit"] for item in items if hasattr(item, "callspec")]
    edits = edits or EDITS  # only the test of all rows is selected
    pool, started = ThreadPoolExecutor(APPS_AT_ONCE), {}
    try:
        for number, edit in enumerate(sorted(edits, key=_is_quick)):
            owner = Owner(nodes, tmp_path_factory.mktemp(edit.name), edit, number)
            started[edit.name] = owner, pool.submit(owner.edit_and_roll_back)
        yield started
    finally:
        pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("edit", EDITS, ids=lambda edit: edit.name)
def test_edit_and_its_rollback_lose_no_request_unannounced(edit: Edit, runs: Runs) -> None:
    owner, run = runs[edit.name]
    try:
        run.result()
    finally:
        print(owner.transcript())  # noqa: T201 - pytest shows it with a failure
    if owner.faults:
        pytest.fail("\n".join(owner.faults), pytrace=False)


def test_networks_that_the_file_has_dropped_go_with_the_app(runs: Runs) -> None:
    """Until then they stay without tasks, as with Compose: a service's rollback needs them."""
    wait([run for _, run in runs.values()])
    left = {name: owner.left_networks for name, (owner, _) in runs.items()}
    assert {name: networks for name, networks in left.items() if networks} == {}
