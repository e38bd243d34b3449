"""Time a deploy after a webhook against `shoal deploy`, and count what review apps leave.

Two apps with the same project and default settings are deployed in turn, on 3 managers: one
from a git server over SSH, the other from a folder. Times are medians of the seconds from the
webhook's call or the command's start to the deploy's end. Then branches with a build and a
volume come and go. `left` lists what the nodes and the store have gained, apart from logs.
"""

import statistics
import time
from collections import Counter
from datetime import datetime
from functools import partial
from typing import Any

from scripts.benchmarks.tools.host import TIMEOUT
from shoal.common.clock import SystemClock
from shoal.model.git.reviews import DEFAULT_LIMIT
from tests.e2e.cluster import Cluster, build_images
from tests.e2e.git_app import GitApp, new_cluster, project
from tests.polling import eventually

_CLEANUP_SECONDS = 60
_LOGS = ("audit/", "shoal/mutation/", "timeline/")
_LISTINGS = ("volume ls -q", "image ls -aq", "network ls -q")


def git(rounds: int, branches: int) -> dict[str, Any]:
    build_images()
    with new_cluster(3) as site:
        shop = GitApp(*site, "shop")
        shop.repository.push(project("first", deploy={}))
        add = ("git", "add", "shop", shop.repository.ssh_url, "--domain=shop.test")
        shop.shoal(*add, "--review=feature/*", "--review-domain=review.test")
        shop.server.authorize(shop.get("git")["DeployKey"])
        shop.sync()
        return _compare(shop, rounds) | {"branches": branches, "left": _left(shop, branches)}


def _compare(shop: GitApp, rounds: int) -> dict[str, float]:
    folder = f"--project-directory={shop.repository.work}"
    from_folder = partial(shop.shoal, "deploy", "--name=twin", "--domain=twin.test", folder)
    (shop.repository.work / ".dockerignore").write_text(".git\n")
    from_folder()
    ours, theirs, clock = [], [], SystemClock()
    for page in map(str, range(rounds)):
        commit, began = shop.repository.push({"index.html": page}), clock.now()
        shop.notify()
        ours.append((_await_deployed(shop, commit) - began).total_seconds())
        began = clock.now()
        from_folder()
        theirs.append((clock.now() - began).total_seconds())
        if (shop.page(), shop.page("https://twin.test")) != (page, page):
            raise SystemExit(f"an app does not serve page {page}")
    webhook, laptop = statistics.median(ours), statistics.median(theirs)
    return {
        "webhook_seconds": round(webhook, 2),
        "laptop_seconds": round(laptop, 2),
        "more_seconds": round(webhook - laptop, 2),
    }


def _await_deployed(shop: GitApp, commit: str) -> datetime:
    """Return when the leader noted the deploy's success."""
    if (status := shop.result(commit))["State"] != "deployed":
        raise SystemExit(f"{status['Branch']}: {status['State']}: {status['Message']}")
    return datetime.fromisoformat(status["Ended"])


def _left(shop: GitApp, branches: int) -> dict[str, int]:
    before = _objects(shop.cluster)
    for first in range(0, branches, DEFAULT_LIMIT):
        names = [f"feature/{n}" for n in range(first, min(first + DEFAULT_LIMIT, branches))]
        commits = [
            shop.repository.push(project(name, volumes=["data:/data"]), branch=name)
            for name in names
        ]
        shop.notify()
        for commit in commits:
            _await_deployed(shop, commit)
        for name in names:
            shop.repository.delete_branch(name)
        shop.notify()
        eventually(partial(shop.get, "reviews"), lambda reviews: reviews == [], TIMEOUT)
    deadline = time.monotonic() + _CLEANUP_SECONDS
    while (left := _objects(shop.cluster) - before) and time.monotonic() < deadline:
        time.sleep(1)
    return dict(left)


def _objects(cluster: Cluster) -> Counter[str]:
    """Count the objects of each node, and the store's records by kind, such as tokens."""
    keys = cluster.etcdctl(cluster.etcd_directory("m1"), "get", "--prefix", "--keys-only", "")
    found = Counter(key.rpartition("/")[0] for key in keys.split() if not key.startswith(_LOGS))
    for host in cluster.hosts:
        for words in map(str.split, _LISTINGS):
            found[f"{words[0]}s on {host}"] = len(cluster.docker(host, *words).split())
    return found
