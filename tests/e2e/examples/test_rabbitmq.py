"""RabbitMQ's nodes find each other by their host names, which only a mounted file lists."""

from tests.e2e.examples.clustered import ClusteredScenario
from tests.e2e.examples.clustered_images import CLIENTS, RABBITMQ
from tests.e2e.examples.example import MARKS, example_on_sandbox

pytestmark = MARKS


class RabbitMQ(ClusteredScenario):
    program = "rabbitmq"
    members = ("rabbit1", "rabbit2", "rabbit3")

    def client_keys(self):
        return {"environment": {"PASSWORD": "${PASSWORD}"}}

    def flaws(self):
        done = self.execute("rabbit1", "rabbitmq-queues", "quorum_status", "values")
        roles = (done.stdout.count(" leader "), done.stdout.count(" follower "))
        return [] if roles == (1, 2) else [done.stdout + done.stderr]


def test_rabbitmq_keeps_its_quorum_and_every_confirmed_message(tmp_path):
    with example_on_sandbox("rabbitmq", [RABBITMQ, CLIENTS], tmp_path) as example:
        example.shoal("env", "set", "ERLANG_COOKIE=a-cookie", "PASSWORD=a-password")
        rabbitmq = RabbitMQ(example)
        rabbitmq.deploy()
        setting = "default_queue_type"
        rabbitmq.update("rabbitmq.conf", setting, f"consumer_timeout = 123000\n{setting}")
        assert "123000" in rabbitmq.execute("rabbit3", "rabbitmqctl", "environment").stdout
        rabbitmq.drain("w1")
        for node in ("m1", "w2"):  # one of them has the queue's leader after the drain
            rabbitmq.cut_power(node)
