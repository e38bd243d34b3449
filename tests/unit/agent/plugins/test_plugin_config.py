"""A plugin's configuration, and Docker's retries."""

import asyncio
import json

import pytest

from agent.plugins.client import Unreachable, with_retries
from agent.plugins.managed import config
from shoal.model.errors import InvalidArgument, Unimplemented

GIVEN = {
    "interface": {"socket": "p.sock", "types": ["docker.volumedriver/1.0"]},
    "network": {"type": "host"},
    "args": {"name": "args", "settable": ["value"], "value": None},
    "env": [{"name": "FIXED", "value": "1"}, {"name": "KEY", "settable": ["value"]}],
    "mounts": [{"name": "state", "source": "/a", "destination": "/s", "settable": ["source"]}],
}


def parsed(encoding: str = "utf-8", **changes: object) -> config.PluginConfig:
    return config.parse_config("p", json.dumps({**GIVEN, **changes}).encode(encoding))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_granted_privileges_must_match_requested_ones(encoding: str) -> None:
    asked = config.privileges_of(parsed(encoding))
    config.check_granted(parsed(), asked[::-1])
    with pytest.raises(InvalidArgument, match="host pid namespace: true; mount: /a; network"):
        config.check_granted(parsed(pidhost=True), asked)


def test_only_settable_fields_can_be_set() -> None:
    settings = config.parse_settings(parsed(), ["KEY=a=b", "state.source=/b", "args=-v -x"])
    changed = config.with_settings(parsed(), settings)
    assert changed.environment == ("FIXED=1", "KEY=a=b")
    assert (changed.mounts[0].source, changed.args.value) == ("/b", ("-v", "-x"))
    for word in ("FIXED=2", "state.destination=/", "OTHER=1", "=1"):
        with pytest.raises(InvalidArgument, match="it has KEY, args, state"):
            config.parse_settings(parsed(), [word])


def test_env_setting_never_changes_a_mount_of_same_name() -> None:
    mounts = [{"name": "KEY", "source": "/a", "destination": "/s", "settable": ["source"]}]
    assert config.with_settings(parsed(mounts=mounts), {"KEY": "/"}).mounts[0].source == "/a"
    upgraded = parsed(mounts=mounts, env=[])
    assert config.kept_settings(parsed(), upgraded, {"KEY": "/", "args": "-v"}) == {
        "args": "-v"
    }


@pytest.mark.parametrize(
    ("kind", "instead"),
    [
        ("networkdriver", "overlay"),
        ("ipamdriver", "--subnet"),
        ("authz", "roles"),
        ("metricscollector", "/metrics"),
    ],
)
def test_unsupported_plugin_type_is_rejected_with_alternative(kind: str, instead: str) -> None:
    with pytest.raises(Unimplemented, match=instead):
        parsed(interface={"socket": "p.sock", "types": [f"docker.{kind}/1.0"]})


def test_socket_path_outside_plugin_directory_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="not a file name"):
        parsed(interface={"socket": "../p.sock", "types": ["docker.logdriver/1.0"]})


@pytest.mark.looptime
async def test_retry_delays_match_dockers() -> None:
    times = []

    async def attempt() -> None:
        times.append(asyncio.get_running_loop().time())
        raise Unreachable("away")

    with pytest.raises(Unreachable):
        await with_retries(attempt)
    assert [round(at - times[0]) for at in times] == [0, 1, 3, 7, 15]
