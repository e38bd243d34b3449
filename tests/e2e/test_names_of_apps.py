"""Two stacks on a shared network each have a service `db`."""

import pytest

from tests.e2e.cluster import Cluster, container_of, eventually, vip_of

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]

IDLE = "image: busybox, command: sleep 1000, stop_signal: KILL"
SHARED = "networks: {common: {external: true}}\n"
SHOP = f"""services:
  web:
    {{{IDLE}, networks: [default, common],
      deploy: {{placement: {{constraints: [node.hostname==m1]}}}}}}
  db: {{{IDLE}, deploy: {{replicas: 0}}}}
"""
BLOG = f"services: {{db: {{{IDLE}, networks: [common], deploy: {{replicas: 0}}}}}}\n"


def test_db_resolves_to_the_stacks_own_service(cluster: Cluster) -> None:
    cluster.docker("m1", "network", "create", "-d", "overlay", "common")
    try:
        for name, text in (("blog", BLOG), ("shop", SHOP)):
            deploy = ("stack", "deploy", "--resolve-image", "never", "-c", "-", name)
            cluster.docker("m1", *deploy, stdin=f'version: "3.8"\n{text}{SHARED}')
        cluster.await_running("m1", "shop_web", 1)
        lookup = ("exec", container_of(cluster, "m1", "shop_web"), "nslookup", "-type=a", "db.")
        own = vip_of(cluster, "shop_db", "shop_default")
        eventually(
            lambda: cluster.docker("m1", *lookup, check=False), lambda s: own in s.split()
        )
    finally:
        cluster.run("m1", "stack", "rm", "blog", "shop")
        eventually(
            lambda: cluster.docker("m1", "network", "rm", "common", check=False),
            lambda output: "in use" not in output,
        )
