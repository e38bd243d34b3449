"""What `shoal ps`, `shoal logs` and `shoal history` make of a job's tasks and a git source."""

import json
from datetime import timedelta

import msgspec
import pytest

from shoal import __version__
from shoal.cli.__main__ import main
from shoal.model.api.apps.deploys import HistoryEntry
from shoal.model.api.apps.git_sources import BranchStatus, SourceStatus
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.apps.records import Commit
from shoal.model.logs.search import LogEntry, LogPage
from tests.builders import START
from tests.integration.client.fake_managers import FakeCluster

SHOP = "/shoal/v1/apps/shop"


@pytest.fixture
def answer(hosts):
    """Return a function that adds answers of the manager, by path."""
    cluster = hosts.start(FakeCluster("c1", {"m1": ("manager", "10.0.0.1")}), saved_as="prod")

    def add(answers):
        cluster.answers |= msgspec.to_builtins(answers)

    add({"/shoal/versions": ApiVersions(versions=(API_VERSION,), release=__version__)})
    return add


@pytest.fixture
def job(answer):
    """A job of two replicas, and the log of a first replica that the managers have deleted."""
    service = ServiceStatus(
        name="nightly", id="s", image="a", state="completed", mode="replicated-job"
    )
    status = AppStatus(name="shop", version=1, services=[service])
    task = {
        "ServiceID": "s",
        "NodeID": "m1",
        "DesiredState": "complete",
        "Status": {"Timestamp": START, "State": "complete"},
    }
    lines = [
        LogEntry(
            time="2026-01-01T00:00:00Z",
            task=f"shop_nightly.{slot}.{name}",
            host="m1",
            stream="stdout",
            level="",
            text=name,
        )
        for slot, name in ((1, "deleted"), (1, "first"), (2, "second"))
    ]
    answer(
        {
            SHOP: status,
            "/shoal/v1/apps": [status],
            "/tasks": [task | {"ID": "first"}, task | {"ID": "second", "Slot": 1}],
            "/shoal/v1/logs": LogPage(lines=lines),
        }
    )


@pytest.mark.usefixtures("job")
def test_replicas_of_a_job_keep_their_released_names(capfd):
    assert main(["logs", "--json", "shop/nightly"]) == 0
    lines = map(json.loads, capfd.readouterr().out.splitlines())
    assert [line["Replica"] for line in lines] == ["nightly.m1", "nightly.1"]
    assert main(["logs", "--no-log-prefix", "shop/nightly.1"]) == 0
    assert capfd.readouterr().out == "second\n"


@pytest.mark.usefixtures("job")
def test_deleted_task_of_a_job_is_printed_with_the_name_that_it_had(capfd):
    assert main(["logs", "--all", "shop/nightly"]) == 0
    assert "nightly.m1 | deleted\n" in capfd.readouterr().out


@pytest.mark.usefixtures("job")
def test_deleted_task_of_a_job_has_its_printed_name_in_arguments_and_json(capfd):
    assert main(["logs", "--all", "--json", "shop/nightly.m1"]) == 0
    lines = map(json.loads, capfd.readouterr().out.splitlines())
    assert {line["Text"]: line["Replica"] for line in lines} == {
        "deleted": "nightly.m1",
        "first": "nightly.m1",
    }


def source_with_failure(app, branch, minutes):
    failed = BranchStatus(
        branch=branch,
        app=app,
        state="failed",
        commit=Commit(id="abcdef123"),
        started=START + timedelta(minutes=minutes),
    )
    own = {"head": failed} if app == "shop" else {"reviews": (failed,)}
    return {"/shoal/v1/git": [SourceStatus(app="shop", url="u", branch="main", **own)]}


@pytest.mark.parametrize(("minutes", "is_named"), [(1, True), (-1, False)])
def test_history_names_a_failed_commit_that_has_no_version(answer, capfd, minutes, is_named):
    entry = HistoryEntry(version=1, created_at=START, source="shoal deploy", state="deployed")
    answer({f"{SHOP}/jobs": []})
    answer({f"{SHOP}/history": [entry], **source_with_failure("shop", "main", minutes)})
    assert main(["history", "shop"]) == 0
    printed = capfd.readouterr()
    assert len(printed.out.splitlines()) == 2
    assert ("abcdef1" in printed.err and "shoal git logs shop\n" in printed.err) == is_named


def test_history_of_a_review_app_whose_first_build_failed_names_its_log(answer, capfd):
    answer({"/shoal/v1/apps": [], **source_with_failure("shop-cart", "a cart", 0)})
    assert main(["history", "shop-cart"]) == 1
    assert "shoal git logs shop '--branch=a cart'" in capfd.readouterr().err


@pytest.mark.usefixtures("job")
@pytest.mark.parametrize(("text", "has_tasks"), [("name: shop", True), ("name: [shop", False)])
def test_apps_are_listed_also_beside_an_invalid_project(
    tmp_path, monkeypatch, capfd, text, has_tasks
):
    (tmp_path / "compose.yaml").write_text(f"{text}\nservices: {{nightly: {{image: a}}}}\n")
    monkeypatch.chdir(tmp_path)
    assert main(["ps"]) == 0
    printed = capfd.readouterr()
    assert "completed" in printed.out
    assert ("Tasks of shop" in printed.err) is has_tasks
