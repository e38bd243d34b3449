"""Container logs are sent to log servers and stay readable with `docker logs`."""

from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e]

ADDRESS = "{{.NetworkSettings.Networks.bridge.IPAddress}}"
LISTENING = "tail -f /dev/null | nc -l -p 5140"


@pytest.fixture(autouse=True)
def _nothing_left(host: Cluster) -> Iterator[None]:
    yield
    host.docker("m1", "rm", "-f", "server", "told", check=False)


def test_syslog_driver_buffers_lines_until_the_server_listens(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "server", "busybox", "sleep", "1000")
    address = host.docker("m1", "inspect", "-f", ADDRESS, "server")
    host.docker("m1", "run", "-d", "--name", "told", "--log-driver", "syslog",
                "--log-opt", f"syslog-address=tcp://{address}:5140",
                "--log-opt", "tag={{.Name}}",
                "busybox", "sh", "-c", "echo one; echo two >&2")  # fmt: skip
    eventually(
        lambda: host.docker("m1", "logs", "told", check=False).split(),
        lambda words: sorted(words) == ["one", "two"],
    )
    host.docker("m1", "exec", "-d", "server", "sh", "-c", f"{LISTENING} > /got")
    got = eventually(
        lambda: host.docker("m1", "exec", "server", "cat", "/got", check=False),
        lambda text: "one" in text and "two" in text,
    )
    lines = {line.rpartition(" ")[2]: line for line in got.splitlines()}
    assert lines["one"].startswith("<30>")
    assert " told[" in lines["one"]
    assert lines["two"].startswith("<27>")


def test_missing_log_option_is_named_in_the_error(host: Cluster) -> None:
    said = host.docker("m1", "run", "--log-driver", "gelf", "busybox", "true", check=False)
    assert "'gelf-address': is needed, such as udp://192.0.2.1:12201" in said
