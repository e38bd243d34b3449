"""Real Kubernetes in a kind cluster of `node_image`, as `kubectl` on its host sees it."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from tests.e2e.kind import node_image
from tests.e2e.kind.client import NODES, Kind
from tests.polling import eventually

NODE_PORT, HOST_PORT = 30080, 8088
PATIENCE = 240
_IMAGE = "kubernetes-node:1"
# The work of kind's network plugin. Pods reach the other node's pods through its IP address.
_POD_NETWORK = """
echo '{plugin}' >/etc/cni/net.d/10-pods.conf
ip route replace {other_pods} via {other_node}
iptables -t nat -A POSTROUTING -s {pods} ! -d 10.244.0.0/16 -j MASQUERADE
"""


class Kubernetes:
    def __init__(self, kind: Kind, directory: Path) -> None:
        self.kind = kind
        self._kubectl = directory / "kubectl"

    def import_image(self) -> None:
        changes = (f"-c{change}" for change in node_image.CHANGES)
        self.kind.host.docker("m1", "import", *changes, str(node_image.node_archive()), _IMAGE)

    def create(self) -> None:
        """Create the cluster, and wait until its nodes and its DNS are ready."""
        etcd = {"local": {"imageTag": node_image.ETCD_VERSION}}
        port = {"containerPort": NODE_PORT, "hostPort": HOST_PORT}
        self.kind.create(
            _IMAGE,
            nodes=[{"role": "control-plane", "extraPortMappings": [port]}, {"role": "worker"}],
            kubeadmConfigPatches=[json.dumps({"kind": "ClusterConfiguration", "etcd": etcd})],
        )
        self.kind.host.docker("m1", "cp", f"{NODES[0]}:/usr/bin/kubectl", str(self._kubectl))
        self._adapt_coredns_settings()
        self.connect_pods()
        self.await_condition("Ready", "nodes", "--all")
        self.await_condition("Available", "-nkube-system", "deployment/coredns")

    def connect_pods(self) -> None:
        """Set up the pods' network; a restarted node needs this again."""
        pods = {node: self._pod_subnet(node) for node in NODES}
        for node, other in (NODES, reversed(NODES)):
            addresses = {
                "type": "host-local",
                "subnet": pods[node],
                "routes": [{"dst": "0.0.0.0/0"}],
            }
            plugin = {"cniVersion": "0.3.1", "name": "pods", "type": "ptp", "ipam": addresses}
            script = _POD_NETWORK.format(
                plugin=json.dumps(plugin),
                pods=pods[node],
                other_pods=pods[other],
                other_node=self.kind.endpoint(other)["IPAddress"],
            )
            self.kind.shell(node, script)

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run kubectl with the kubeconfig that kind wrote, which names a loopback port."""
        inside = ("ip", "netns", "exec", self.kind.host.hosts["m1"]["netns"])
        cache = self._kubectl.with_name("cache")
        options = (f"--kubeconfig={self.kind.kubeconfig}", f"--cache-dir={cache}")
        command = [*inside, self._kubectl, *options, *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)

    def kubectl(self, *words: str, stdin: str = "") -> str:
        done = self.run(*words, stdin=stdin)
        assert done.returncode == 0, f"kubectl {' '.join(words)}: {done.stderr}{done.stdout}"
        return done.stdout.strip()

    def get(self, *words: str) -> Any:
        return json.loads(self.kubectl("get", "-ojson", *words))

    def await_condition(self, condition: str, *objects: str) -> None:
        self.kubectl("wait", f"--for=condition={condition}", f"--timeout={PATIENCE}s", *objects)

    def start_pod(self, name: str, node: str, image: str, *command: str) -> None:
        placement = json.dumps({"spec": {"nodeName": node}})
        options = (f"--image={image}", "--image-pull-policy=Never", f"--overrides={placement}")
        eventually(lambda: self.run("get", "serviceaccount/default").returncode == 0, bool)
        self.kubectl("run", name, *options, "--", *command)
        self.await_condition("Ready", f"pod/{name}")

    def _pod_subnet(self, node: str) -> str:
        words = ("get", "node", node, "-ojsonpath={.spec.podCIDR}")
        return eventually(lambda: self.run(*words).stdout, bool, PATIENCE)

    def _adapt_coredns_settings(self) -> None:
        """conda-forge's CoreDNS is older than the `disable` option that kubeadm sets."""
        settings = self.get("-nkube-system", "configmap/coredns")
        settings["data"]["Corefile"] = re.sub(
            r" *disable .*\n", "", settings["data"]["Corefile"]
        )
        self.kubectl("replace", "-f-", stdin=json.dumps(settings))
