from typing import Any

import pytest

from shoal.common.engine_http.body import convert
from shoal.model.access import privileges
from shoal.model.container import HostConfig
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.service import ServiceSpec

BOUND = {"Type": "volume", "VolumeOptions": {"DriverConfig": {"Options": {"o": "bind"}}}}


@pytest.mark.parametrize(
    "host",
    [
        {"pRiViLeGeD": True},
        {"Binds": ["/srv:/srv:ro"]},
        {"Mounts": [{"Source": "/srv"}]},
        {"Mounts": [BOUND]},
        {"Devices": [{"PathOnHost": "/dev/fuse"}]},
        {"DeviceCgroupRules": ["a *:* rwm"]},
        {"DeviceRequests": [{"Count": 1}]},
        {"CapAdd": ["all"]},
        {"SecurityOpt": ["seccomp:unconfined"]},
        {"MaskedPaths": []},
        {"CgroupParent": "/"},
        {"Annotations": {"run.oci.hooks.stdout": "/srv/x"}},
        *({f"{kind}Mode": "host"} for kind in ("Network", "Pid", "Ipc", "UTS", "Cgroupns")),
        *(
            {"LogConfig": {"Type": "syslog", "Config": {"syslog-address": address}}}
            for address in ("unix:///srv/x", " UNIX:/srv/x", "unix:x")
        ),
    ],
)
def test_each_privileged_container_option_is_detected(host: Any) -> None:
    assert len(list(privileges.of_host_config(convert(host, HostConfig)))) == 1


def test_hardened_container_has_no_privileges() -> None:
    host = {
        "Binds": ["data:/data"],
        "CapDrop": ["ALL"],
        "CapAdd": ["net_bind_service"],
        "SecurityOpt": ["no-new-privileges:true"],
        "LogConfig": {"Type": "gelf", "Config": {"gelf-address": "udp://logs.test:12201"}},
    }
    assert list(privileges.of_host_config(convert(host, HostConfig))) == []


@pytest.mark.parametrize(
    "spec",
    [
        {"Name": "shoal-ingress"},
        {"Labels": {"shoal.run.privileged": "true"}},
        {"Labels": {"shoal.run.gpus": "all"}},
        {"Labels": {"shoal.run.pid": "host"}},
        {"Labels": {"shoal.run.pre-stop": '[{"command": ["x"], "privileged": true}]'}},
        {"Networks": [{"Target": "host"}]},
        {"TaskTemplate": {"Runtime": "plugin"}},
        {"TaskTemplate": {"ContainerSpec": {"Mounts": [BOUND]}}},
        {"TaskTemplate": {"ContainerSpec": {"Labels": {"shoal.ingress.traefik": "/x"}}}},
        {"TaskTemplate": {"ContainerSpec": {"Privileges": {"Seccomp": {"Mode": "custom"}}}}},
    ],
)
def test_each_privileged_service_option_is_detected(spec: Any) -> None:
    assert len(list(privileges.of_service(convert(spec, ServiceSpec)))) == 1


def test_host_level_networks_and_volumes_are_detected() -> None:
    assert list(privileges.of_network(NetworkSpec(driver="macvlan"))) == ["the driver macvlan"]
    assert privileges.is_host_volume("local", {"type": "nfs", "o": "rbind", "device": "/srv"})
    assert not privileges.is_host_volume("local", {"type": "nfs", "device": ":/srv"})
    assert privileges.is_host_volume("local-persist", {"mountpoint": "/srv"})
