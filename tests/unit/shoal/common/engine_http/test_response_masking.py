"""What the read-only socket masks in responses, and what it keeps."""

import json
from typing import Any

import pytest

from shoal.common.engine_http.response_masking import MaskedStream, masked

KEPT = {"traefik.enable": "true", "Env": "a label called so"}
SPEC = {
    "Name": "db",
    "Labels": KEPT,
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "postgres:16",
            "Env": ["PASSWORD=hush", "EMPTY=", "FROM_HOST"],
            "Command": ["postgres", "--password", "hush"],
            "Args": ["-c", "password=hush"],
            "Healthcheck": {"Test": ["CMD-SHELL", "curl -u me:hush localhost"], "Retries": 3},
            "Mounts": [
                {
                    "Type": "volume",
                    "VolumeOptions": {
                        "DriverConfig": {"Name": "local", "Options": {"o": "password=hush"}}
                    },
                }
            ],
        },
        "LogDriver": {"Name": "splunk", "Options": {"splunk-token": "hush"}},
        "Networks": [{"Target": "n1", "Aliases": ["db"], "DriverOpts": {"key": "hush"}}],
    },
}
CONTAINER = {
    "Path": "postgres",
    "Args": ["--password=hush"],
    "State": {"Status": "running", "Pid": 7},
    "Config": {
        "Env": ["PASSWORD=hush"],
        "Cmd": ["--password=hush"],
        "Entrypoint": ["postgres", "hush"],
        "OnBuild": ["RUN login hush"],
        "Labels": KEPT,
    },
    "HostConfig": {"LogConfig": {"Type": "gelf", "Config": {"gelf-address": "hush"}}},
}
OTHERS: list[Any] = [
    {"Names": ["/db"], "Command": "postgres --password hush", "Status": "Up 2 hours"},
    {"ID": "e", "ProcessConfig": {"entrypoint": "sh", "arguments": ["-c", "echo hush"]}},
    {"Id": "i", "CreatedBy": "|1 TOKEN=hush /bin/sh -c make"},
    {"BuildCache": [{"ID": "c", "Description": "RUN login hush"}]},
    {"status": "exec_start: sh -c hush", "Action": "exec_start: sh -c hush", "time": 1},
    {"Name": "share", "Driver": "local", "Options": {"type": "cifs", "o": "password=hush"}},
    {"Titles": ["PID", "USER", "COMMAND"], "Processes": [["1", "root", "redis --pass hush"]]},
    {"Titles": ["PID", "CMD", "UID"], "Processes": [["1", "redis", "--pass hush 0"]]},
    {"Path": "hush", "Args": [], "Config": {"Entrypoint": ["hush"]}},
    {"Path": "/run?token=hush", "Args": ["-v"], "Config": {"Entrypoint": ["KEY=hush", "run"]}},
    {"Names": ["/db"], "Command": "hush"},
    {"ContainerSpec": {"Command": ["hush"]}},
    {"ContainerSpec": {"Command": ["--password=hush", "-v"]}},
    {"Action": "exec_start: hush "},
    {"Titles": ["PID", "ENVIRON"], "Processes": [["1", "a TOKEN=hush"]]},
]


@pytest.mark.parametrize("answer", [{"Spec": SPEC, "PreviousSpec": SPEC}, CONTAINER, *OTHERS])
@pytest.mark.parametrize("size", [1, 7, 1 << 16])
def test_secrets_are_masked_however_the_response_is_split(answer: Any, size: int) -> None:
    encoded = json.dumps([answer, answer]).encode() + b"\n"
    stream = MaskedStream()
    parts = [stream.feed(encoded[at : at + size]) for at in range(0, len(encoded), size)]
    told = b"".join((*parts, stream.end()))
    assert b"hush" not in told
    assert json.loads(told) == [masked(answer)] * 2


def test_labels_of_hooks_are_masked_like_other_commands() -> None:
    hook = '[{"command": ["login", "hunter2"]}]'
    seen = masked(
        {"Labels": {**KEPT, "shoal.run.post-start": hook, "shoal.run.pre-stop": hook}}
    )
    assert "hunter2" not in str(seen)
    assert KEPT.items() <= seen["Labels"].items()


def test_dump_commands_are_masked_like_other_commands() -> None:
    dump, load = "mysqldump -phunter2", "mysql -phunter2"
    seen = masked({"Labels": {**KEPT, "shoal.backup.dump": dump, "shoal.backup.restore": load}})
    assert "hunter2" not in str(seen)
    assert KEPT.items() <= seen["Labels"].items()


def test_names_labels_and_networks_are_not_masked() -> None:
    seen = masked(SPEC)
    task = seen["TaskTemplate"]
    assert (seen["Name"], seen["Labels"]) == ("db", KEPT)
    assert task["ContainerSpec"]["Env"] == ["PASSWORD=xxxxx", "EMPTY=xxxxx", "FROM_HOST"]
    assert task["ContainerSpec"]["Command"] == ["postgres", "xxxxx", "xxxxx"]
    assert task["ContainerSpec"]["Healthcheck"] == {
        "Test": ["CMD-SHELL", "xxxxx"],
        "Retries": 3,
    }
    assert task["LogDriver"] == {"Name": "splunk", "Options": {"splunk-token": "xxxxx"}}
    assert task["Networks"][0]["Target"] == "n1"
    assert masked(CONTAINER)["State"] == CONTAINER["State"]
    assert masked(OTHERS[0])["Command"] == "postgres xxxxx"
    assert masked(OTHERS[0])["Status"] == "Up 2 hours"


@pytest.mark.parametrize(
    "harmless",
    [
        {"Action": "health_status: healthy", "Type": "container"},
        {"Spec": {"Env": None, "Command": None, "Options": {}, "Args": []}},
        {"Description": {"Hostname": "h1", "Engine": {"Labels": {"disk": "ssd"}}}},
        {"message": "No such container: x"},
    ],
)
def test_objects_without_secrets_are_unchanged(harmless: Any) -> None:
    assert masked(harmless) == harmless


def test_complete_line_is_emitted_immediately() -> None:
    stream = MaskedStream()
    first, second = b'{"a":"' + b"x" * 100_000, b'"}\n{"b":'
    assert stream.feed(first) == b""
    assert stream.feed(second) == first + b'"}\n'
    with pytest.raises(ValueError, match="in the middle"):
        stream.end()


def test_oversized_object_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shoal.common.engine_http.response_masking.MAX_CHARACTERS", 1000)
    stream = MaskedStream()
    with pytest.raises(ValueError, match="more than 1000"):
        stream.feed(b'{"a":"' + b"x" * 1000)


def test_masked_plugin_settings_keep_their_types() -> None:
    def plugin(secret: str) -> dict[str, Any]:
        setting = {"Name": "KEY", "Description": "what it is", "Settable": ["value"]}
        return {
            "Config": {
                "Env": [{**setting, "Value": secret}, {**setting, "Value": None}],
                "Args": {**setting, "Value": [secret]},
            },
            "Settings": {"Env": [f"KEY={secret}"], "Args": [secret]},
        }

    assert masked(plugin("hush")) == plugin("xxxxx")


def test_plugin_volume_status_is_masked() -> None:
    volume = {"Name": "data", "Mountpoint": "", "Status": {"password": "hush"}}
    assert masked(volume) == volume | {"Status": {"password": "xxxxx"}}
