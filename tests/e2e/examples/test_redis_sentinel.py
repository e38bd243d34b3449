"""Sentinel must take a server's name, and the address that it connects from, for one server."""

import json

from tests.e2e.examples.clustered import ClusteredScenario
from tests.e2e.examples.clustered_images import CLIENTS, REDIS
from tests.e2e.examples.example import MARKS, PATIENCE, example_on_sandbox
from tests.polling import eventually

pytestmark = MARKS
SENTINELS = ("sentinel1", "sentinel2", "sentinel3")


class Sentinel(ClusteredScenario):
    program = "redis"
    members = ("redis1", "redis2", "redis3")
    clusters = (members, SENTINELS)

    def promised(self, writer):
        """Return the writes from before the step: Redis may lose those during a failover."""
        return set(list(writer.acknowledged)[:5])

    def flaws(self):
        roles = {member: self.ask(member, "role") for member in self.members}
        states = sorted(role[3] if role[0] == "slave" else role[0] for role in roles.values())
        flaws = [] if states == ["connected", "connected", "master"] else [str(roles)]
        for watcher in SENTINELS:
            servers = [self.ask(watcher, "sentinel", "master", "main")]
            servers += self.ask(watcher, "sentinel", "replicas", "main")
            peers = self.ask(watcher, "sentinel", "sentinels", "main")
            listed = [(found["ip"], found["flags"]) for found in (*servers, *peers)]
            assert len(servers) <= 3, f"{watcher} lists a server twice: {listed}"
            flags = [flags for _, flags in listed]
            if flags != ["master", "slave", "slave", "sentinel", "sentinel"]:
                flaws.append(f"{watcher}: {listed}")
        return flaws

    def ask(self, service, *words):
        port = "26379" if service in SENTINELS else "6379"
        done = self.execute(service, "redis-cli", "-p", port, "--json", *words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def masters(self):
        return [member for member in self.members if self.ask(member, "role")[0] == "master"]

    def promote(self, chosen, priority):
        """Make Sentinel fail over to a replica. The priority must be the lowest so far."""
        self.ask(chosen, "config", "set", "replica-priority", priority)
        eventually(
            lambda: self.ask("sentinel1", "sentinel", "replicas", "main"),
            lambda found: any(replica["slave-priority"] == priority for replica in found),
            PATIENCE,
        )
        with self.writing("m1"):
            assert self.ask("sentinel1", "sentinel", "failover", "main") == "OK"
            eventually(self.masters, lambda found: found == [chosen], PATIENCE, 0.5)
        self.check()
        assert self.masters() == [chosen]

    def update_servers_and_sentinels(self):
        self.update("compose.yaml", "  user: redis\n", "  user: redis\n  init: true\n")


def test_sentinel_keeps_a_master_through_an_update_and_the_loss_of_each_node(tmp_path):
    with example_on_sandbox("redis-sentinel", [REDIS, CLIENTS], tmp_path) as example:
        redis = Sentinel(example)
        redis.deploy()
        redis.update_servers_and_sentinels()
        redis.drain(example.node_of(*redis.masters()))
        remaining = list(example.nodes)
        while remaining:
            master = example.node_of(*redis.masters())
            node = master if master in remaining else remaining[0]
            remaining.remove(node)
            redis.cut_power(node)


def test_sentinel_lists_each_server_once_if_servers_do_not_announce_their_names(tmp_path):
    with example_on_sandbox("redis-sentinel", [REDIS, CLIENTS], tmp_path) as example:
        example.edit("compose.yaml", " --replica-announce-ip $$HOSTNAME", "")
        example.edit("sentinel.conf", "sentinel announce-hostnames yes\n", "")
        redis = Sentinel(example)
        redis.deploy()
        for member, priority in (("redis2", "3"), ("redis1", "2"), ("redis3", "1")):
            redis.promote(member, priority)
        redis.update_servers_and_sentinels()
        redis.cut_power(example.node_of(*redis.masters()))
