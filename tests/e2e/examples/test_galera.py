"""Galera heals a lost quorum by itself, but only if its members keep running."""

from tests.e2e.diagnoses import await_problem
from tests.e2e.examples.clustered import ClusteredScenario
from tests.e2e.examples.clustered_images import CLIENTS
from tests.e2e.examples.example import MARKS, PATIENCE, example_on_sandbox
from tests.e2e.images.database_images import import_galera
from tests.polling import eventually

pytestmark = MARKS


class Galera(ClusteredScenario):
    program = "galera"
    members = ("db1", "db2", "db3")

    def client_keys(self):
        return {"environment": {"PASSWORD": "${PASSWORD}"}}

    def lose_quorum(self):
        """Separate all members until each is unhealthy. None may be stopped for that."""
        example, before = self.example, self._containers()
        with example.network_cut("w1", "w2"):
            for node in example.cluster.hosts:
                eventually(lambda n=node: self._unhealthy_on(n), bool, PATIENCE, 0.5)
            await_problem(example.cluster, "It keeps running, because")
            status = example.run(*example.cluster.shoal, "status")
            example.log(status.stdout)
            assert status.returncode == 1
            assert "It keeps running, because" in " ".join(status.stdout.split())
            assert "rollback" not in status.stdout
        with self.writing("m1"):
            pass
        self.check()
        assert self._containers() == before

    def _unhealthy_on(self, node):
        return self.example.cluster.docker(node, "ps", "-q", "--filter=health=unhealthy")

    def _containers(self):
        cluster = self.example.cluster
        return {c for member in self.members for c in cluster.containers_of(f"galera_{member}")}


def test_galera_keeps_every_write_and_regains_its_quorum(tmp_path):
    with example_on_sandbox("galera", [import_galera, CLIENTS], tmp_path) as example:
        example.shoal("env", "set", "PASSWORD=a-password")
        galera = Galera(example)
        galera.deploy()
        galera.lose_quorum()
        galera.update("compose.yaml", "--max-connections=100", "--max-connections=120")
        galera.drain("w1")
        galera.cut_power("w2")
