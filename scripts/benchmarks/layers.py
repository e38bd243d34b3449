"""Measure what the number of an image's layers costs a node that gets it from another one.

Each figure is the time from creating a service until its task runs on the other node. The same
number of files is in one layer or in many.
"""

import io
import json
import statistics
import subprocess
import sys
import tarfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any

from scripts.benchmarks.tools.host import ROOT, Host, sandbox, wait_until


def layers(count: int, files: int, rounds: int) -> dict[str, Any]:
    """Return median seconds: with a first pull, without a pull, and with two new layers."""
    seconds = defaultdict[str, list[float]](list)
    with sandbox(1, 1, images=("demo-sleep-1",)) as hosts:
        for number in range(rounds):
            one = [_layer(f"one-{number}", files)]
            many = [_layer(f"many-{number}-{part}", files // count) for part in range(count)]
            new = [_layer(f"new-{number}-{part}", files // count) for part in range(2)]
            for kind, archives in (("one", one), ("many", many)):
                image = _load(hosts[0], f"bench/{kind}:{number}", archives)
                seconds[f"first_pull_{kind}"].append(_start(hosts, image))
                seconds[f"start_{kind}"].append(_start(hosts, image))
            image = _load(hosts[0], f"bench/new:{number}", [*new, *many[2:]])
            seconds["two_new_layers"].append(_start(hosts, image))
    median = {name: statistics.median(values) for name, values in seconds.items()}
    return {
        "layers": count,
        "files": files,
        **{f"{name}_seconds": round(value, 3) for name, value in median.items()},
        "first_pull_ratio": round(median["first_pull_many"] / median["first_pull_one"], 2),
        "start_ratio": round(median["start_many"] / median["start_one"], 2),
    }


def _tar(files: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def _layer(name: str, files: int) -> bytes:
    return _tar({f"{name}/{number}": b"%9d\n" % number * 100 for number in range(files)})


def _load(host: Host, tag: str, archives: Sequence[bytes]) -> str:
    """Load the demo image with more layers; return its name with its digest."""
    with tarfile.open(ROOT / "build" / "images" / "demo-sleep-1.tar") as base:
        files = {m.name: file.read() for m in base if (file := base.extractfile(m))}
    [manifest] = json.loads(files["manifest.json"])
    config = json.loads(files.pop(manifest["Config"]))
    config.pop("history", None)
    for archive in archives:
        digest = sha256(archive).hexdigest()
        files[digest] = archive
        manifest["Layers"].append(digest)
        config["rootfs"]["diff_ids"].append(f"sha256:{digest}")
    saved = {name: files[name] for name in manifest["Layers"]}
    listed = [{"Config": "config.json", "Layers": manifest["Layers"], "RepoTags": [tag]}]
    saved["config.json"] = json.dumps(config).encode()
    saved["manifest.json"] = json.dumps(listed).encode()
    load = ["docker", "-H", f"unix://{host.socket}", "load", "-q"]
    subprocess.run(load, input=_tar(saved), check=True, stdout=sys.stderr)
    return f"{tag}@{host.ask('GET', f'/distribution/{tag}/json')['Descriptor']['digest']}"


def _start(hosts: Sequence[Host], image: str) -> float:
    manager, worker = hosts
    template = {
        "ContainerSpec": {"Image": image, "StopGracePeriod": 1},
        "Placement": {"Constraints": ["node.role==worker"]},
    }
    began = time.monotonic()
    manager.create("layers", 1, image, TaskTemplate=template)
    wait_until(lambda: manager.running("layers") == 1, "a running task")
    seconds = time.monotonic() - began
    manager.ask("DELETE", "/services/layers")
    wait_until(lambda: not worker.containers(), "no container")
    return seconds
