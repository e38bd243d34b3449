"""Parsing the short syntax of mounts."""

import pytest

from agent.engine.mounts import requests
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import InvalidArgument


def bind(text: str) -> requests.RequestedMount:
    (found,) = requests.requested_mounts(ContainerConfig(), HostConfig(binds=(text,)))
    return found


def test_conflicting_or_unknown_modes_are_rejected() -> None:
    assert bind("/a:/b:ro,Z,cached,rslave").read_only
    assert bind("a:/b:rw,nocopy").no_copy
    for modes in ("ro,rw", "ro,ro", "z,Z", "slave,rslave", "cached,consistent", "ro,", "x"):
        with pytest.raises(InvalidArgument, match=f"invalid mode: {modes}"):
            bind(f"/a:/b:{modes}")


def test_lenient_forms_are_accepted_as_in_docker() -> None:
    assert bind("/a:/b:") == bind("/a:/b")
    assert bind("/b") == requests.RequestedMount(type="volume", destination="/b")
    image = ContainerConfig(volumes={"data": {}, "../up": {}})
    found = requests.requested_mounts(image, HostConfig())
    assert [mount.destination for mount in found] == ["/data", "/up"]
    assert requests.tmpfs(HostConfig(tmpfs={"/t": "defaults,exec"}))[0].options == ("exec",)
