"""A rollback of all tasks at once fails no request, and loses no task if it fails."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.test_deploy import Folder
from tests.e2e.test_deploys_without_gap import ask, folder, server
from tests.polling import eventually

__all__ = ["folder"]
pytestmark = [
    *(pytest.mark.root, pytest.mark.alone, pytest.mark.e2e, pytest.mark.slow),
    pytest.mark.timeout(600),
]

NAMES = ("web", "proxy")
START = "sleep 1; { wget -qO- http://poison/ && sleep 1 && kill $$$$; } & true"
"""The server exits after a second if the service `poison` exists."""


def release(folder: Folder, version: str) -> None:
    """`proxy` reaches `api`, which has no route or health check, by its name."""
    settings = {"environment": {"VERSION": version}, "deploy": {"replicas": 3}}
    services = {
        "web": server(START, **settings) | {"x-shoal-domain": "web.gap.test:80"},
        "api": server(START, **settings),
        "proxy": server(command="busybox nc -ll -p 80 -e busybox nc api 80")
        | {"x-shoal-domain": "proxy.gap.test:80"},
    }
    (folder.path / "compose.yaml").write_text(json.dumps({"name": "gap", "services": services}))
    folder.shoal("deploy", "--no-canary")


def wanted_tasks(folder: Folder) -> set[str]:
    listing = ("service", "ps", "-q", "--filter=desired-state=running", "gap_web", "gap_api")
    return set(folder.cluster.docker("m1", *listing).split())


def answers(folder: Folder) -> set[str]:
    return {ask(folder.cluster, name) for name in NAMES * 6}


def test_rollback_fails_no_request_and_a_failed_one_keeps_the_tasks(folder: Folder) -> None:
    for version in "12":
        release(folder, version)
    with ThreadPoolExecutor(200) as pool:
        command, requests = pool.submit(folder.shoal, "rollback", "gap"), []
        while not command.done():
            requests += [pool.submit(ask, folder.cluster, name) for name in NAMES]
            time.sleep(0.15)  # the rate of the load
        command.result()
    seen = {request.result() for request in requests}
    assert seen == {f"{name} 200 {version}" for name in NAMES for version in "12"}
    restored = {f"{name} 200 1" for name in NAMES}
    assert answers(folder) == restored

    tasks = wanted_tasks(folder)
    create = ("service", "create", "-q", "--name=poison", "--network=gap_default", "demo/web:1")
    folder.cluster.docker("m1", *create)
    try:
        folder.shoal("rollback", "gap", status=1)
    finally:
        folder.cluster.docker("m1", "service", "rm", "poison")
    assert wanted_tasks(folder) == tasks
    eventually(lambda: answers(folder), lambda found: found == restored)
