"""Parts of `stalls`: patterns that backtrack, and bodies of the largest size."""

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from scripts.benchmarks.load.stall_client import V1, Client
from scripts.benchmarks.tools.host import ROOT

_NAME = "a" * 60
_SLOW = "(a+)+b$"


def _service(name: str, labels: dict[str, str] | None = None, **container: Any) -> object:
    task = {"ContainerSpec": {"Image": "demo/sleep:1", **container}}
    once = {"RestartPolicy": {"Condition": "none"}}
    return {"Name": name, "Labels": labels, "TaskTemplate": task | once}


def patterns(client: Client) -> Iterator[str]:
    client.run(f"docker load -qi {ROOT}/build/images/busybox-latest.tar")
    (client.work / "env").write_text("".join(f"{_NAME}{n}=1\n" for n in range(5000)))
    log = "--log-driver gelf --log-opt gelf-address=udp://127.0.0.1:9"
    log += f" --log-opt env-regex={_SLOW}"
    client.run(f"docker run --name {_NAME} --env-file env {log} busybox seq 100")
    client.run(f"docker logs --details {_NAME}")
    yield "env-regex on 5,000 variables"
    for number in range(200):
        client.host.ask("POST", "/volumes/create", {"Name": f"{_NAME}{number}"})
    for values in ([_SLOW], ["(?=a).*.*b"], [r"\PL" * 1300], [f".*{n}b" for n in range(300)]):
        for path in ("/containers/json", "/volumes", "/networks"):
            yield client.get(f"{path}?all=1&filters={quote(json.dumps({'name': values}))}")
    globs = {"reference": ["*a" * 5000]}
    yield client.get(f"/images/json?filters={quote(json.dumps(globs))}")
    yield client.get(f"{V1}/logs?search={quote(_SLOW)}")
    yield client.get(f"{V1}/audit?search={'e+' * 100}")
    yield "a wrong name: " + client.post("/services/create", _service(f"{_NAME}."))
    rules = {f"traefik.http.routers.r{n}.rule": '\\"' * 4000 for n in range(20)}
    yield "rules: " + client.post("/services/create", _service("rules", rules))
    hosts = " || ".join(f"Host(`h{n}.test`)" for n in range(300))
    rules = {key: hosts.replace("test", f"n{n}.test") for n, key in enumerate(rules)}
    yield "long rules: " + client.post("/services/create", _service("hosts", rules))
    for count in (50_000, 2000):
        template = _service("template", Env=["A=" + "{{.Task.Slot}}" * count])
        yield f"{count:,} placeholders: " + client.post("/services/create", template)
    (context := client.work / "ignoring").mkdir()
    (context / ".dockerignore").write_text(f"{'*a' * 200}b\n" * 2000)
    words = "${A##*a*a*a*b}" * 4000
    (context / "Dockerfile").write_text(f"FROM busybox\nENV A={_NAME}\nENV B={words}\n")
    client.run("docker build -q ignoring")
    yield "globs in .dockerignore and in a Dockerfile"


def oversized(client: Client) -> Iterator[str]:
    labels = {f"{number:x}": "" for number in range(700_000)}
    bodies = {
        "the most labels": {
            "Image": "demo/sleep:1",
            "Labels": dict([*labels.items()][:69_000]),
        },
        "the most lists": {"Unknown": [[[[]]] * 60_000] * 2},
        "8 MB of labels": {"Image": "demo/sleep:1", "Labels": labels},
        "8 MB of lists": {"Unknown": [[]] * 2_600_000},
        "8 MB of text": {"Name": "a" * 8_000_000, "Image": "a" * 100_000},
    }
    for kind, body in bodies.items():
        for path in (
            "/services/create",
            "/containers/create",
            "/volumes/create",
            "/networks/create",
        ):
            yield f"{kind} to {path}: {client.post(path, body)}"
