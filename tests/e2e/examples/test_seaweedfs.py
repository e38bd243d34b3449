"""SeaweedFS keeps its files, although all of its data is in the image's VOLUME."""

import re
from functools import partial
from pathlib import Path

from tests.e2e.examples.clients import http
from tests.e2e.examples.example import MARKS, PATIENCE, example_on_sandbox
from tests.e2e.examples.official_image import PATH, OfficialImage
from tests.e2e.examples.scenario import Scenario
from tests.e2e.images.conda_image import conda_archive
from tests.polling import eventually

pytestmark = MARKS

SEAWEEDFS = OfficialImage(
    name="chrislusf/seaweedfs:4.18",
    root=partial(conda_archive, "seaweedfs"),
    changes=(
        f"ENV PATH=/opt/conda/bin:{PATH}",
        *("VOLUME /data", "WORKDIR /data", "EXPOSE 8080 8888 9333"),
        'ENTRYPOINT ["/entrypoint.sh"]',
    ),
    directories={"/data": 0, "/etc/seaweedfs": 0},
    files={
        "/etc/seaweedfs/filer.toml": """
            [leveldb2]
            enabled = true
            dir = "/data/filerldb2"
        """,
        "/entrypoint.sh": """
            #!/bin/sh
            role=$1; shift
            case $role in
                master) set -- -mdir=/data -volumeSizeLimitMB=16 "$@" ;;
                volume) set -- -dir=/data -max=0 "$@" ;;
            esac
            exec weed -logtostderr=true "$role" "$@"
        """,
    },
)
SERVICES = ("master", "volume", "filer")
NOTICE = "anonymous volumes of "


class FileStore(Scenario):
    """The filer has the names of the files, and the volume server their contents."""

    service = "volume"
    cuts_network = True

    def url(self, node: str, name: str) -> str:
        return f"http://{self.example.address(node)}:8888/values/{name}"

    def write(self, node: str, value: str) -> None:
        part = f'Content-Disposition: form-data; name="file"; filename="{value}"'
        body = f"--part\r\n{part}\r\n\r\n{value}\r\n--part--\r\n"
        http(self.url(node, ""), body.encode(), "multipart/form-data; boundary=part")

    def read(self, node: str) -> set[str]:
        return {http(self.url(node, name)) for name in self.acknowledged}

    def check(self) -> None:
        """After a restart, the servers need some seconds to find each other."""
        self.patiently(self.add_value, "m1")
        self.patiently(self.read, "m1")
        super().check()

    def deploy(self) -> None:
        said = self.example.shoal("deploy")
        assert said.count(NOTICE) == 1
        assert all(f"{service} (/data)" in said for service in SERVICES)
        self.check()
        self.example.redeploy_unchanged()
        assert "its data in /data is there" in self.example.shoal("status", "--node-loss")

    def update(self) -> None:
        self.example.edit("compose.yaml", "  restart:", "  environment: {TZ: UTC}\n  restart:")
        assert NOTICE not in self.example.shoal("deploy")

    def drain(self) -> None:
        """The volume server ends on a worker, so the manager sees the cuts that follow."""
        node = self.example.node_of(self.service)
        self.example.drain(node, to="w1" if node == "w2" else "w2")
        self.example.await_replicas()
        self.check()
        self.example.activate(node)

    def during_network_cut(self) -> None:
        self.await_problem()

    def during_power_cut(self) -> None:
        self.await_problem()

    def await_problem(self) -> None:
        """The volume server waits for its node, and its problem says how to start it empty."""
        start_empty = re.compile(r"`shoal.volumes.abandon=\w+` to `services.volume.")
        status = partial(self.example.run, *self.example.cluster.shoal, "status")
        eventually(lambda: status().stdout, start_empty.search, PATIENCE, 2)
        assert set(self.example.nodes_of(self.service)).isdisjoint(self.example.nodes)


def test_seaweedfs_keeps_its_files_in_the_volume_of_its_image(tmp_path: Path) -> None:
    with example_on_sandbox("seaweedfs", [SEAWEEDFS], tmp_path) as example:
        FileStore(example).run()
