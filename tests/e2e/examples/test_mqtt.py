"""Mosquitto keeps retained messages, and the messages for a subscriber that is offline."""

from functools import partial
from pathlib import Path

from tests.e2e.examples.clients import Programs
from tests.e2e.examples.example import MARKS, Example, example_on_sandbox
from tests.e2e.examples.official_image import OfficialImage
from tests.e2e.examples.scenario import Scenario
from tests.e2e.images.debian_image import debian_archive

pytestmark = MARKS

MOSQUITTO = OfficialImage(
    name="eclipse-mosquitto:2",
    root=partial(debian_archive, "mosquitto,mosquitto-clients,busybox-static"),
    changes=(
        *("VOLUME /mosquitto/data /mosquitto/log", "EXPOSE 1883"),
        'ENTRYPOINT ["/docker-entrypoint.sh"]',
        'CMD ["/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"]',
    ),
    users={"mosquitto": 1883},
    directories={f"/mosquitto{path}": 1883 for path in ("", "/config", "/data", "/log")},
    files={
        "/mosquitto/config/mosquitto.conf": "",
        "/docker-entrypoint.sh": """
            #!/bin/sh
            [ "$(id -u)" != 0 ] || chown -R mosquitto:mosquitto /mosquitto
            exec "$@"
        """,
    },
)
PASSWORD = "a password"
SESSION = ("--disable-clean-session", "--id", "often-offline")
TIMED_OUT = 27


class Broker(Scenario):
    service = "mosquitto"

    def __init__(self, example: Example, clients: Programs) -> None:
        super().__init__(example)
        self.clients = clients

    def client(self, program: str, node: str, *words: str) -> set[str]:
        login = ("-h", self.example.address(node), "-u", "home", "-P", PASSWORD, "-q", "1")
        return set(self.clients.run(program, *login, *words, success=(0, TIMED_OUT)).split())

    def write(self, node: str, value: str) -> None:
        if not self.acknowledged:
            self.client("mosquitto_sub", node, *SESSION, "-t", "values/#", "-E")
        self.client("mosquitto_pub", node, "--retain", "-t", f"values/{value}", "-m", value)

    def read(self, node: str) -> set[str]:
        return self.receive(node, "-t", "values/#")

    def receive(self, node: str, *words: str) -> set[str]:
        count = str(len(self.acknowledged))
        if found := self.client("mosquitto_sub", node, *words, "-C", count, "-W", "20"):
            return found
        raise TimeoutError(f"no message through {node}")

    def update(self) -> None:
        self.example.edit("mosquitto.conf", "size_limit 1024", "size_limit 4096")
        self.example.shoal("deploy")
        large = "x" * 2000
        self.client("mosquitto_pub", "m1", "--retain", "-t", "large", "-m", large)
        assert self.client("mosquitto_sub", "m1", "-t", "large", "-C", "1", "-W", "20") == {
            large
        }


def test_broker_keeps_retained_messages_and_sessions(tmp_path: Path) -> None:
    clients = Programs(MOSQUITTO.root(), tmp_path / "clients")
    (password := tmp_path / "password").write_text(PASSWORD)
    with example_on_sandbox("mqtt", [MOSQUITTO], tmp_path) as example:
        example.shoal("secret", "set", "mqtt_password", "--file", str(password))
        broker = Broker(example, clients)
        broker.run()
        assert broker.receive("m1", *SESSION, "-t", "another/topic") == broker.acknowledged
