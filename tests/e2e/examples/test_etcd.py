"""etcd accepts a peer only from the address that the name in its certificate resolves to."""

import re
from functools import partial

from tests.e2e import backup_client
from tests.e2e.cluster import container_of
from tests.e2e.examples.clustered import ClusteredScenario
from tests.e2e.examples.clustered_images import CLIENTS, ETCD
from tests.e2e.examples.example import EXAMPLES, MARKS, PATIENCE, example_on_sandbox
from tests.polling import eventually

pytestmark = MARKS
SETTINGS = "x-settings: &settings\n"
ONE_SERVICE = """services:
  etcd:
    <<: *member
    hostname: etcd{{.Task.Slot}}
    environment:
      <<: *settings
      ETCD_NAME: etcd{{.Task.Slot}}
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd{{.Task.Slot}}:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd{{.Task.Slot}}:2380
    secrets: [ca, etcd1, etcd2, etcd3]
    volumes: [data:/var/lib/etcd]
    deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}

volumes:
  data: {name: "etcd_data{{.Task.Slot}}"}

secrets:
"""


class Etcd(ClusteredScenario):
    program = "etcd"
    members = ("etcd1", "etcd2", "etcd3")

    def client_keys(self):
        return {"secrets": ["ca", "client"]}

    def deploy(self):
        made = self.example.run("./make-certificates.sh")
        assert made.returncode == 0, made.stdout
        client = "\nsecrets:\n  client: {file: certs/client.pem}\n"
        self.example.edit("compose.yaml", "\nsecrets:\n", client)
        super().deploy()

    def update_settings(self):
        self.update("compose.yaml", SETTINGS, f"{SETTINGS}  ETCD_SNAPSHOT_COUNT: 5000\n")

    def fail_to_deploy(self, setting):
        """Deploy a setting. That must fail, and leave two members running."""
        example = self.example
        example.edit("compose.yaml", SETTINGS, f"{SETTINGS}  {setting}\n")
        with self.writing("m1"):
            before = self._containers()
            done = example.run(*example.cluster.shoal, "deploy")
            example.log(done.stdout)
            assert done.returncode == 1
            assert len(before & self._containers()) == 2
        example.edit("compose.yaml", f"  {setting}\n", "")

    def lose_for_good(self, node):
        self.example.cluster.sandbox("kill", node)
        self.example.without_power.add(node)
        state = partial(self.example.cluster.node_state, "m1", node)
        eventually(state, lambda found: found == "Down", PATIENCE)

    def replace(self, member, node):
        """Follow the guide, to replace the member of a lost node."""
        example = self.example
        etcdctl = ("exec", next(m for m in self.members if m != member), "etcdctl", "member")
        with self.writing("m1"):
            example.shoal("node", "rm", "--yes", node)
            found = re.search(rf"(\w+), started, {member}", example.shoal(*etcdctl, "list"))
            example.shoal(*etcdctl, "remove", found[1])
            example.shoal(*etcdctl, "add", member, f"--peer-urls=https://{member}:2380")
            name, state = f"ETCD_NAME: {member}\n", "ETCD_INITIAL_CLUSTER_STATE: existing\n"
            example.edit("compose.yaml", name, f"{name}      {state}")
            example.edit("compose.yaml", f"[{member}:/var", f"[{member}-new:/var")
            example.edit("compose.yaml", "\nvolumes:\n", f"\nvolumes:\n  {member}-new:\n")
            example.shoal("deploy", member, "--accept", "volume-detached")
        self.check()

    def _containers(self):
        cluster, nodes = self.example.cluster, self.example.nodes
        return {c for m in self.members for c in cluster.containers_of(f"etcd_{m}", nodes)}


class EtcdInOneService(Etcd):
    def slot_of(self, member):
        return f"etcd.{member[-1]}"

    def deploy(self):
        file = self.example.folder / "compose.yaml"
        text = file.read_text().rpartition("\nvolumes:\n")[0]
        text = text.replace("/run/secrets/member", "/run/secrets/etcd{{.Task.Slot}}")
        file.write_text(re.sub(r"(?ms)^services:\n.*^secrets:\n", ONE_SERVICE, text))
        super().deploy()


def test_etcd_keeps_its_quorum_and_every_write(tmp_path):
    with example_on_sandbox("etcd", [ETCD, CLIENTS], tmp_path) as example:
        etcd = Etcd(example)
        etcd.deploy()
        assert "OK" in example.shoal("exec", "etcd1", "etcdctl", "put", "greeting", "hello")
        etcd.update_settings()
        etcd.drain("w1")
        for node in ("m1", "w2"):  # one of them has the leader after the drain
            etcd.cut_power(node)
        etcd.fail_to_deploy("ETCD_ELECTION_TIMEOUT: never")
        etcd.check()
        lost = next(member for member in etcd.members if example.node_of(member) == "w2")
        etcd.lose_for_good("w2")
        etcd.fail_to_deploy("ETCD_MAX_WALS: 6")
        etcd.replace(lost, "w2")


def test_etcd_runs_as_one_service_with_a_name_and_a_volume_for_each_slot(tmp_path):
    with example_on_sandbox("etcd", [ETCD, CLIENTS], tmp_path) as example:
        etcd = EtcdInOneService(example)
        etcd.deploy()
        etcd.update_settings()
        etcd.cut_power("w1")


def test_busy_members_are_damaged_until_the_manuals_export_takes_their_place(tmp_path):
    page = (EXAMPLES.parents[1] / "docs/reference/clustered-software.md").read_text()
    (job,) = re.findall(r"(?ms)^```yaml\n(jobs:\n  export:.*?)^```", page)
    with example_on_sandbox("etcd", [ETCD], tmp_path) as example:
        cluster = example.cluster
        assert example.run("./make-certificates.sh").returncode == 0
        example.shoal("deploy")
        example.shoal("exec", "etcd1", "etcdctl", "put", "greeting", "hello")
        backup_client.shoal(
            cluster, "m1", "backup", "schedule", "@yearly", f"--to={tmp_path}/to"
        )
        node = example.node_of("etcd1")
        load = "while :; do etcdctl check perf --prefix=/load/$RANDOM/; sleep 0.1; done"
        cluster.docker(
            node, "exec", "-d", container_of(cluster, node, "etcd_etcd1"), "sh", "-c", load
        )

        said = eventually(
            lambda: example.run(*cluster.shoal, "app", "backup", "etcd").stdout,
            lambda said: "damaged" in said,
            PATIENCE,
        )
        assert "own export" in " ".join(said.split())
        assert "etcdctl snapshot save" in " ".join(
            example.run(*cluster.shoal, "status").stdout.split()
        )
        events = ("events", "--since=1", "--until=0s", "--filter=event=pause")
        assert not any(cluster.docker(host, *events) for host in example.nodes)

        (example.folder / "compose.override.yaml").write_text(job)
        example.shoal("deploy")
        example.shoal("run", "export")
        example.edit(
            "compose.yaml",
            "  restart:",
            '  deploy: {labels: {shoal.backup.exclude: "true"}}\n  restart:',
        )
        example.shoal("deploy")
        example.shoal("app", "backup", "etcd")
        example.shoal("backup", "status")
        example.shoal("cp", "--backup", "latest", "export:/export/etcd.db", "saved.db")
        assert b"hello" in (example.folder / "saved.db").read_bytes()
