"""A node image for kind with real Kubernetes, because tests cannot pull `kindest/node`.

It has Debian's systemd, containerd and etcd, and conda-forge's Kubernetes and CoreDNS.
kind's entrypoint and units come unchanged from Debian's source package. It lacks `crictl` and
kind's network and storage plugins, of which no package exists.
"""

import hashlib
import json
import platform
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from scripts.pinning import environments
from scripts.pinning.programs import download
from shoal.common.host.programs.debian_archive import mirror_url, unpack_packages
from tests.e2e.cluster import ROOT
from tests.e2e.images.debian_image import debian_archive
from tests.project_files import write_files
from tests.systems.debian_root import run_logged
from tests.tools import UNSUPPORTED

ETCD_VERSION = "3.5.16"
"""Debian 13's, because the probes need 3.5.11. kubeadm chooses its flags by the tag."""
CHANGES = (
    'ENTRYPOINT ["/usr/local/bin/protect-machine", "/usr/local/bin/entrypoint", "/sbin/init"]',
    "ENV container=docker PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
    "STOPSIGNAL SIGRTMIN+3",
)
_SOURCE = "pool/main/k/kind/kind_0.27.0.orig.tar.gz"
_SOURCE_SHA256 = "841dd2fdc5c194e1ea49f36204cce33a943285862303713a1baa5d2073cdb0d9"
_NODE_PACKAGES = (
    "systemd,systemd-sysv,containerd,runc,containernetworking-plugins,conntrack,iptables,"
    "iproute2,procps,jq,busybox-static"
)
_POD_PACKAGES = "busybox-static,iptables,conntrack"
_NODE_PROGRAMS = ("kubeadm", "kubelet", "kubectl")
_POD_PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
_ADDED = ("./usr/local", "./usr/bin/etcd")
_FILES = {
    # kubelet and systemd change settings of the whole kernel, such as a reboot after an oops.
    "usr/local/bin/protect-machine": """
        #!/bin/sh -e
        for part in fs kernel vm; do mount -o bind,ro /proc/sys/$part /proc/sys/$part; done
        for setting in kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \\
            kernel/keys/root_maxbytes vm/overcommit_memory vm/panic_on_oom; do
            [ -e /proc/sys/$setting ] || continue
            copy=$(mktemp -p /run); cat /proc/sys/$setting >$copy
            mount --bind $copy /proc/sys/$setting
        done
        exec "$@"
    """,
}
# Lowering an OOM score needs CAP_SYS_RESOURCE, which a test machine in a container may lack.
_SET_UP = """
chmod +x /usr/local/bin/* /kind/bin/*
rm -f /etc/systemd/system/*.wants/* /lib/systemd/system/multi-user.target.wants/*
systemctl enable kubelet containerd undo-mount-hacks
systemctl mask systemd-binfmt systemd-modules-load systemd-tmpfiles-setup systemd-pstore
mkdir -p /etc/kubernetes/manifests /etc/cni/net.d /opt/cni /etc/systemd/journald.conf.d
printf '[Journal]\\nReadKMsg=no\\n' >/etc/systemd/journald.conf.d/node.conf
ln -s /usr/lib/cni /opt/cni/bin
ln -s /usr/bin/containerd /usr/local/bin/
sed -i '/restrict_oom_score_adj/s/false/true/' /etc/containerd/config.toml
ctr oci spec | jq 'del(.process.rlimits)' >/etc/containerd/cri-base.json
kubeadm version -o short >/kind/version
containerd --config /dev/null &
ctr --connect-timeout 60s -n k8s.io images import --no-unpack /images.tar
kill $!; wait
rm /images.tar
"""


def node_archive() -> Path:
    """Return the image's root file system, cached until its pins or this recipe change."""
    if platform.machine() != "x86_64":
        pytest.skip(f"{UNSUPPORTED}: Kubernetes is pinned only for {environments.PLATFORM}")
    pins = environments.read_pins()["kubernetes"]
    recipe = hashlib.sha256(Path(__file__).read_bytes() + msgspec.json.encode(pins))
    archive = ROOT / "build" / "kind-node" / f"{recipe.hexdigest()[:16]}.tar"
    if not archive.exists():
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
            _make(Path(directory), pins).rename(archive)
    return archive


def _make(work: Path, pins: environments.Environment) -> Path:
    root, log = work / "root", work / "log"
    with ThreadPoolExecutor() as pool:
        conda = pool.submit(environments.install, pins, work / "conda")
        source = pool.submit(_unpack_kind_files, work / "kind")
        minimal = ("mmdebstrap", "--variant=essential", f"--include={_NODE_PACKAGES}")
        run_logged(log, *minimal, "bookworm", str(root))
        conda.result()
        shutil.copytree(source.result(), root, dirs_exist_ok=True)
    programs = work / "conda" / environments.PREFIX.lstrip("/") / "bin"
    for program in _NODE_PROGRAMS:
        shutil.copy(programs / program, root / "usr/bin")
    write_files(root, _FILES)
    _write_images(work / "images", programs, root / "images.tar")
    enter = 'mount -t proc proc "$1/proc"; exec chroot "$1" sh -ec "$2"'
    run_logged(log, "sh", "-ec", enter, "sh", str(root), _SET_UP)
    unused = ("./dev/*", "./run/*", "./usr/share/doc", "./usr/share/locale", "./var/cache")
    excludes = [f"--exclude={pattern}" for pattern in unused]
    subprocess.run(["tar", "-C", root, *excludes, "-cf", work / "node.tar", "."], check=True)
    return work / "node.tar"


def _unpack_kind_files(directory: Path) -> Path:
    directory.mkdir()
    download(f"{mirror_url()}/{_SOURCE}", _SOURCE_SHA256, directory / "source")
    subprocess.run(["tar", "--strip-components=1", "-xf", "source"], cwd=directory, check=True)
    return directory / "images/base/files"


def _write_images(directory: Path, programs: Path, archive: Path) -> None:
    """Write the images that kubeadm starts, as `docker save` does. They share one layer."""
    added = directory / "added"
    (added / "usr/local/bin").mkdir(parents=True)
    for program in (*_POD_PROGRAMS, "coredns"):
        shutil.copy(programs / program, added / "usr/local/bin")
    unpack_packages(["etcd-server"], added)
    for name in ("iptables", "iptables-save", "iptables-restore"):
        for link in (name, name.replace("ip", "ip6", 1)):
            (added / "usr/local/bin" / link).symlink_to("/usr/sbin/xtables-nft-multi")
    layer = shutil.copyfile(debian_archive(_POD_PACKAGES), directory / "layer.tar")
    subprocess.run(["tar", "-C", added, "-rf", layer, *_ADDED], check=True)
    shutil.rmtree(added)
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    manifest = []
    for number, (tag, entrypoint) in enumerate(_entrypoints(programs).items()):
        config = {
            "os": "linux",
            "architecture": "amd64",
            "config": {
                "Entrypoint": entrypoint,
                "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"],
            },
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        (directory / f"{number}.json").write_text(json.dumps(config))
        manifest.append({"Config": f"{number}.json", "RepoTags": [tag], "Layers": [layer.name]})
    (directory / "manifest.json").write_text(json.dumps(manifest))
    subprocess.run(["tar", "-C", directory, "-cf", archive, "."], check=True)


def _entrypoints(programs: Path) -> dict[str, list[str]]:
    """Return the entrypoint of each image by its tag. kubeadm gives the others a command."""

    def kubeadm(*words: str) -> str:
        return subprocess.check_output([programs / "kubeadm", *words], text=True).strip()

    version = kubeadm("version", "-o", "short")
    tags = kubeadm("config", "images", "list", "--kubernetes-version", version).split()
    return {
        **{tag: [] for tag in tags if "/kube-" in tag},
        **{tag: ["coredns"] for tag in tags if "/coredns" in tag},
        f"registry.k8s.io/etcd:{ETCD_VERSION}": [],
        "registry.k8s.io/pause:3.10": ["sleep", "infinity"],  # named in containerd's settings
    }
