"""A managed volume and log plugin. Its volumes are tmpfs mounts that hold its greeting."""

import json
import os
import signal
import socketserver
import subprocess
import threading
from pathlib import Path
from typing import Any

DATA = Path("/data")


def keep_log(fifo: str) -> None:
    with open(fifo, "rb", buffering=0) as stream, open(DATA / "log", "ab", buffering=0) as log:
        while data := stream.read(4096):
            log.write(data)


def volume_call(method: str, name: str) -> dict[str, Any]:
    volume = DATA / "volumes" / name
    match method:
        case "Create":
            volume.mkdir(parents=True)
        case "Remove":
            volume.rmdir()
        case "Mount":
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", volume], check=True)
            version = Path("/version").read_text()
            (volume / "greeting").write_text(f"{os.environ['GREETING']} {version}")
        case "Unmount":
            subprocess.run(["umount", volume], check=True)
        case "Get":
            return {"Volume": {"Name": name}} if volume.exists() else {"Err": "no such volume"}
        case "List":
            return {"Volumes": [{"Name": path.name} for path in volume.glob("*")]}
        case _:
            return {}
    return {"Mountpoint": str(volume)}


def answer(method: str, request: dict[str, Any]) -> dict[str, Any]:
    if method.startswith("/VolumeDriver."):
        return volume_call(method.partition(".")[2], request.get("Name", ""))
    if method == "/LogDriver.StartLogging":
        if "wrong" in request["Info"]["Config"]:
            return {"Err": "unknown option wrong"}
        threading.Thread(target=keep_log, args=(request["File"],)).start()
    return {}


def serve(connection: Any, *_: object) -> Any:
    with connection.makefile("rb") as stream:
        head = list(iter(lambda: stream.readline().decode().strip(), ""))
        length = dict(line.split(": ", 1) for line in head[1:])["Content-Length"]
        body = json.dumps(answer(head[0].split()[1], json.loads(stream.read(int(length)))))
    connection.sendall(f"HTTP/1.0 200 OK\r\n\r\n{body}".encode())


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    socketserver.UnixStreamServer("/run/docker/plugins/test.sock", serve).serve_forever()
