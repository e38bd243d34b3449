"""User data for a cluster that will be upgraded: objects of every stored kind."""

import shlex
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually

PORT = 8095
"""Published by the service `front`."""

_IMAGES = ("busybox-latest", "demo-web-1", "demo-web-2")
_OBJECTS = """
network create -d overlay --attachable --label tier=open plain
network create -d overlay --attachable --opt encrypted sealed
config create --label shoal.replace=true --template-driver golang settings -
secret create --label shoal.replace=true password -
node update --label-add rack=7 w1
swarm update --task-history-limit 3
"""
# `front` has rebalancing on: an upgraded node must not count as recovered, so nothing moves.
_SERVICES = """
service create -d --name front --replicas 4 -p 8095:80 --network plain --network sealed \
  --secret source=password,target=key,mode=0400 --config source=settings,target=/settings \
  --mount type=volume,source=front,target=/data --env 'NODE={{.Node.Hostname}}' \
  --label shoal.rebalance=true --label shoal.update.deadline=10m --label team=blue \
  --constraint node.labels.rack!=8 --update-order start-first demo/web:1
service create -d --name everywhere --mode global --publish mode=host,published=8096,target=80 \
  --label shoal.run.shm-size=32m --label shoal.ingress.local-only=false \
  --network sealed --limit-memory 64m --reserve-memory 4m demo/web:1
service create -d --name done --mode replicated-job --replicas 2 busybox true
service create -d --name done-everywhere --mode global-job busybox true
service create -d --name yearly --mode replicated-job \
  --label 'shoal.job.schedule=0 0 1 1 *' busybox true
"""
_OF_PERSONS = """
volume create --label of=person letters
network create --label of=person --subnet 172.31.7.0/24 own
run -d --name kept --restart always --network plain -v letters:/letters -e A=1 demo/web:1
run -d --name published --network own -p 8097:80 --memory 32m -l of=person demo/web:1
run --name ended -v letters:/letters busybox sh -c 'echo dear >/letters/first'
create --name waiting --health-cmd true --tmpfs /run:size=1m busybox true
"""
OWNERS = ("m3", "w2")


def bring(cluster: Cluster) -> None:
    """Create the data through the first manager and wait until it has converged."""
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda host: _load(cluster, host), cluster.hosts))
        list(pool.map(lambda line: _do(cluster, "m1", line), _lines(_OBJECTS)))
        list(pool.map(lambda line: _do(cluster, "m1", line), _lines(_SERVICES)))
        list(pool.map(lambda host: _live(cluster, host), OWNERS))
    eventually(
        lambda: Counter(task["Status"]["State"] for task in cluster.call("m1", "/tasks")),
        lambda states: states == {"running": 9, "complete": 7},
        40,
    )


def _lines(text: str) -> list[str]:
    return text.strip().splitlines()


def _load(cluster: Cluster, host: str) -> None:
    for image in _IMAGES:
        archive = ROOT / "build" / "images" / f"{image}.tar"
        cluster.docker(host, "load", "-q", "-i", str(archive))


def _live(cluster: Cluster, host: str) -> None:
    for line in _lines(_OF_PERSONS):
        _do(cluster, host, line)


def _do(cluster: Cluster, host: str, line: str) -> None:
    cluster.docker(host, *shlex.split(line), stdin="a secret, or settings")
