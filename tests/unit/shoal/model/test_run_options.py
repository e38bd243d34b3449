"""`docker run` flags for services: their effect, and the errors for invalid values."""

import pytest

from shoal.model.container import (
    DeviceMapping,
    DeviceRequest,
    HostConfig,
    PortBinding,
    ThrottleDevice,
    WeightDevice,
)
from shoal.model.errors import InvalidArgument
from shoal.model.run_options import join_values, run_options, with_run_options


def test_run_options_come_from_shoal_run_labels() -> None:
    labels = {"shoal.run.pid": "host", "shoal.rebalance": "true", "a": "b"}
    assert run_options(labels) == {"pid": "host"}


@pytest.mark.parametrize(
    ("flag", "value", "expected"),
    [
        ("privileged", "true", HostConfig(privileged=True)),
        ("shm-size", "1g", HostConfig(shm_size=1 << 30)),
        ("memory-reservation", "64m", HostConfig(memory_reservation=64 << 20)),
        ("cpu-shares", "512", HostConfig(cpu_shares=512)),
        ("blkio-weight", "300", HostConfig(blkio_weight=300)),
        ("cpuset-cpus", "0,1", HostConfig(cpuset_cpus="0,1")),
        ("cpuset-mems", "0", HostConfig(cpuset_mems="0")),
        ("pid", "host", HostConfig(pid_mode="host")),
        ("ipc", "none", HostConfig(ipc_mode="none")),
        ("uts", "host", HostConfig(uts_mode="host")),
        ("cgroupns", "host", HostConfig(cgroupns_mode="host")),
        ("device-cgroup-rule", "c 1:3 r", HostConfig(device_cgroup_rules=("c 1:3 r",))),
    ],
)
def test_flag_maps_to_the_same_host_config_as_docker_run(
    flag: str, value: str, expected: HostConfig
) -> None:
    assert with_run_options(HostConfig(), {flag: value}) == expected


def test_devices_are_parsed_and_existing_options_are_kept() -> None:
    asked = {
        "device": "/dev/fuse,/dev/a:/dev/b,/dev/c:r,/dev/d:/dev/e:rw",
        "security-opt": "x=y",
    }
    made = with_run_options(HostConfig(security_opt=("no-new-privileges",)), asked)
    assert made.security_opt == ("no-new-privileges", "x=y")
    assert made.devices == (
        DeviceMapping(path_on_host="/dev/fuse", path_in_container="/dev/fuse"),
        DeviceMapping(path_on_host="/dev/a", path_in_container="/dev/b"),
        DeviceMapping(
            path_on_host="/dev/c", path_in_container="/dev/c", cgroup_permissions="r"
        ),
        DeviceMapping(
            path_on_host="/dev/d", path_in_container="/dev/e", cgroup_permissions="rw"
        ),
    )


def test_cdi_device_names_become_device_requests() -> None:
    made = with_run_options(HostConfig(), {"device": "nvidia.com/gpu=all,/dev/fuse"})
    assert made.device_requests == (
        DeviceRequest(driver="cdi", device_ids=("nvidia.com/gpu=all",)),
    )
    assert [device.path_on_host for device in made.devices] == ["/dev/fuse"]


@pytest.mark.parametrize(
    ("flag", "value", "sentence"),
    [
        ("privilege", "true", "there is no shoal.run.privilege: .*privileged"),
        ("privileged", "yes", "expected true or false"),
        ("shm-size", "big", "'big' is not a valid positive number"),
        ("cpu-shares", "0", "'0' is not a valid positive number"),
        ("pid", "container:x", "give host"),
        ("device", "dri", "is not a valid device: give /dev/x"),
        ("device", "/dev/a:/dev/b:rx", "is not a valid device"),
        ("device", "/dev/a:/dev/b:/dev/c:r", "is not a valid device"),
        ("security-opt", "", "a value is missing"),
        ("annotation", '["a=b", 1]', "expected a JSON list of strings"),
        ("device-read-bps", "/dev/sda", "is not a device with a rate"),
        ("device-read-bps", "/dev/sda:fast", "is not a device with a rate"),
        ("domainname", "a b", "expected a domain name"),
        ("gpus", "some", "expected all or a number"),
        ("post-start", "touch /ready", "give JSON such as"),
        ("pre-stop", '[{"command": []}]', "length >= 1"),
        ("pre-stop", '[{"command": ["a"], "usr": "b"}]', "unknown field `usr`"),
        ("pre-stop", '[{"command": ["\\u0000"]}]', "NUL"),
        ("publish", "8080:80", "is not a valid port mapping"),
        ("publish", "127.0.0:8080:80", "is not a valid port mapping"),
        ("publish", "127.0.0.1:80800:80", "is not a valid port mapping"),
    ],
)
def test_invalid_value_is_rejected(flag: str, value: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        with_run_options(HostConfig(), {flag: value})


def test_flags_with_compound_values_are_parsed() -> None:
    options = {
        "annotation": join_values(["list=a,b", "one=c"]),
        "blkio-weight-device": "/dev/sda:400",
        "device-write-bps": "/dev/disk/by-path/pci-0:1:2k",
        "gpus": "all",
        "publish": "[::1]::53/udp,127.0.0.1:53:53/udp",
    }
    bindings = (PortBinding(host_ip="::1"), PortBinding(host_ip="127.0.0.1", host_port="53"))
    assert with_run_options(HostConfig(), options) == HostConfig(
        annotations={"list": "a,b", "one": "c"},
        blkio_weight_device=(WeightDevice(path="/dev/sda", weight=400),),
        blkio_device_write_bps=(ThrottleDevice(path="/dev/disk/by-path/pci-0:1", rate=2048),),
        device_requests=(DeviceRequest(count=-1, capabilities=(("gpu",),)),),
        port_bindings={"53/udp": bindings},
    )
