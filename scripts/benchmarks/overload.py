"""Deploy and back up while the daemons of three managers are starved of processor time.

Each host's supervisor, agent, manager and etcd, with the programs that they start, share a
quota. The cluster has apps with built images and volumes, scheduled backups and a git source.
A deploy, a backup and a deploy from git take turns until the time is over; each result lists
their seconds, with null for a failure. The target is that they finish, that no daemon
restarts, and that the leader changes at most twice.

The app from git has a monitor period of 1 s instead of 5 s. No app has visitors.
"""

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.damage.cpu_quota import cpu_quota
from tests.e2e.cluster import Cluster, build_images
from tests.e2e.git_app import GitApp, new_cluster, project
from tests.polling import eventually

_COMMAND_SECONDS = 600
_TIMELINE = "/shoal/v1/timeline?kind=node&limit=1000"


def overload(share: float, minutes: float, apps: int) -> dict[str, Any]:
    build_images()
    # The backups are deleted only when the cluster, which writes them, is gone.
    with TemporaryDirectory(prefix="backups") as backups, new_cluster(3) as (cluster, server):
        shop, user = GitApp(cluster, server, "shop"), _User(cluster, server.place)
        shop.repository.push(project("first"))
        shop.add()
        for number in range(apps):
            user.must(*user.deploy(f"app{number}", "first"))
        user.must("backup", "schedule", "*/5 * * * *", "--to", backups, "--volumes")
        user.must("backup", "now")
        before, containers = _node_events(cluster), cluster.containers()
        daemons = _daemons(cluster)
        with ExitStack() as quotas:
            for host in cluster.hosts:
                quotas.enter_context(cpu_quota(cluster.name, host, share))
            began = time.monotonic()
            result = _work(user, shop, began + 60 * minutes)
            seconds = round(time.monotonic() - began)
        events = _node_events(cluster)[len(before) :]
        return {
            "share": share,
            "apps": apps,
            "seconds": seconds,
            "leader_changes": events.count("lead"),
            "nodes_down": events.count("down"),
            "restarted_daemons": len(daemons - _daemons(cluster)),
            # The deploys replace two.
            "replaced_containers": len(containers.items() - cluster.containers().items()),
            **result,
        }


class _User:
    """Runs `shoal` against the first manager."""

    def __init__(self, cluster: Cluster, place: Path) -> None:
        self.cluster = cluster
        self._place = place
        self._environment = os.environ | {
            "DOCKER_HOST": cluster.hosts["m1"]["docker_host"],
            "DOCKER_CONFIG": str(place / ".docker"),
            "SHOAL_BACKUP_PASSPHRASE": "the passphrase of a benchmark",
        }

    def deploy(self, app: str, page: str) -> Sequence[str]:
        """Write an app's project, and return the words that deploy it."""
        folder = self._place / app
        folder.mkdir(exist_ok=True)
        for name, text in project(f"{app} {page}", volumes=["data:/data"], deploy={}).items():
            (folder / name).write_text(text)
        return "deploy", f"--name={app}", f"--project-directory={folder}"

    def must(self, *words: str) -> None:
        if self.time(*words) is None:
            raise SystemExit(f"the setup failed at: shoal {' '.join(words)}")

    def time(self, *words: str) -> int | None:
        """Return the command's seconds; None if it fails, with its output on stderr."""
        began = time.monotonic()
        done = subprocess.run(
            ["timeout", str(_COMMAND_SECONDS), *self.cluster.shoal, *words],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        seconds = round(time.monotonic() - began)
        output = f"\n{done.stdout}" if done.returncode else ""
        print(f"{words[:2]}: exit {done.returncode} after {seconds} s{output}", file=sys.stderr)
        return None if done.returncode else seconds


def _work(user: _User, shop: GitApp, until: float) -> dict[str, Any]:
    deploys, backups, from_git, problems = [], [], [], set[str]()
    while not deploys or time.monotonic() < until:
        page = str(len(deploys))
        deploys.append(user.time(*user.deploy("app0", page)))
        backups.append(user.time("app", "backup", "app0"))
        shop.repository.push({"index.html": page})
        from_git.append(user.time("git", "sync", shop.name))
        found = user.cluster.call("m1", "/shoal/v1/problems") or ()
        problems.update(problem["Title"] for problem in found)
    return {
        "deploy_s": deploys,
        "backup_s": backups,
        "git_deploy_s": from_git,
        "problems": sorted(problems),
    }


def _daemons(cluster: Cluster) -> set[int]:
    return {pid for host in cluster.hosts for pid in cluster.daemons(host)}


def _node_events(cluster: Cluster) -> list[str]:
    """Return the actions of the nodes' events, oldest first."""
    entries = eventually(lambda: cluster.call("m1", _TIMELINE), bool, 120)["Entries"]
    return [entry["Action"] for entry in sorted(entries, key=lambda entry: entry["Time"])]
