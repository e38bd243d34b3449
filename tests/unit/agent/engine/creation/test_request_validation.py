"""Invalid container requests are rejected before anything is created."""

from typing import Any

import pytest

from agent.engine.creation.request_validation import check
from agent.engine.limits import Machine, check_limits
from agent.runtime.oci.spec.apparmor import AppArmor
from shoal.common.engine_http.body import convert
from shoal.model.container import ContainerCreate, HostConfig
from shoal.model.errors import InvalidArgument, Unimplemented

TWO = Machine(cpus=2)


def run(machine: Machine = TWO, **said: Any) -> None:
    """Validate a request on a host with two CPUs and no init program."""
    host = {"LogConfig": {"Type": "json-file"}, "Runtime": "runc", **said.pop("Host", {})}
    host.setdefault("RestartPolicy", {"Name": "no"})
    asked = convert({"Image": "a", "HostConfig": host, **said}, ContainerCreate)
    check(asked, asked.host_config, machine, init=False)


def test_a_plain_request_passes() -> None:
    run(
        Env=["A=", "B"], ExposedPorts={"80/tcp": {}}, Hostname="a-b.c", Host={"Memory": 8 << 20}
    )
    run(Host={"LogConfig": {"Type": "none"}}, Hostname="-a@b_-")


def test_lenient_forms_that_docker_accepts_pass() -> None:
    run(Host={"ExtraHosts": ["a b.example.:192.0.2.1"], "CapDrop": "ALL"}, StopSignal="RTMAX-1")
    run(Host={"DnsSearch": ["", "a.example b.example"], "DnsOptions": ["ndots:1 rotate"]})


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ({"Env": ["=x"]}, "invalid environment variable: =x"),
        *(({"Hostname": bad}, "invalid hostname format") for bad in ("a b", "a#", "a" * 65)),
        ({"MacAddress": "x"}, "x is not a valid mac address"),
        ({"WorkingDir": "x"}, "needs to be an absolute path"),
        ({"ExposedPorts": {"x": {}}}, 'invalid port specification: "x"'),
        ({"StopSignal": "X"}, "invalid signal: X"),
        ({"Host": {"CapAdd": ["NOPE"]}}, "NOPE"),
        ({"Host": {"Ulimits": [{"Name": "x"}]}}, "invalid ulimit type: x"),
        ({"Host": {"Ulimits": [{"Name": "core", "Soft": 2, "Hard": 1}]}}, "2 > 1"),
        ({"Host": {"OomScoreAdj": 2000}}, "oom score adj"),
        ({"Host": {"NanoCpus": 3_000_000_000}}, "only 2 CPUs available"),
        ({"Host": {"CpusetCpus": "0-9"}}, "requested 0-9, available: 0-1"),
        ({"Host": {"CpusetCpus": "x"}}, "cpuset cpus"),
        ({"Host": {"CpuShares": -1}}, "invalid CPU shares (-1"),
        ({"Host": {"CpuShares": 1}}, "the minimum allowed cpu-shares is 2"),
        ({"Host": {"CpuPeriod": 900}}, "CPU cfs period can not be less than 1ms"),
        ({"Host": {"CpuQuota": 900}}, "CPU cfs quota can not be less than 1ms"),
        ({"Host": {"MemoryReservation": 1}}, "Minimum memory reservation allowed is 6MB"),
        ({"Host": {"MemorySwappiness": 101}}, "valid memory swappiness range is 0-100"),
        ({"Host": {"CpusetCpus": "0-9,,"}}, "Invalid value 0-9,, for cpuset cpus"),
        ({"Host": {"CpusetMems": "1"}}, "requested 1, available: 0"),
        ({"Host": {"ShmSize": -1}}, "SHM size can not be less than 0"),
        ({"Host": {"BlkioWeight": 5}}, "from 10 to 1000"),
        ({"Host": {"Memory": 5}}, "Minimum memory limit allowed is 6MB"),
        ({"Host": {"MemorySwap": 9 << 20}}, "always set the Memory limit"),
        ({"Host": {"PidMode": "x"}}, "invalid PID mode: x"),
        ({"Host": {"IpcMode": "container:"}}, "invalid IPC mode"),
        ({"Host": {"CgroupnsMode": "x"}}, "invalid cgroup namespace mode: x"),
        ({"Host": {"UTSMode": "x"}}, "invalid UTS mode: x"),
        ({"Hostname": "a", "Host": {"UTSMode": "host"}}, "hostname and the UTS mode"),
        ({"Host": {"Annotations": {"": "b"}}}, "as an annotation key"),
        ({"Host": {"IOMaximumIOps": 1}}, "QoS maximum IOPs"),
        ({"Host": {"Isolation": "hyperv"}}, "linux only supports 'default'"),
        ({"Host": {"Dns": ["x"]}}, "invalid IP address: x"),
        ({"Host": {"DnsSearch": ["a\nb"]}}, "must be one line"),
        ({"Host": {"ExtraHosts": ["a\nb:192.0.2.1"]}}, "bad format for add-host"),
        ({"Host": {"SecurityOpt": ["x"]}}, "security-opt"),
        ({"Host": {"Runtime": "x"}}, "runtime name: x"),
        ({"Host": {"LogConfig": {"Type": "x y"}}}, "no log driver named 'x y' is registered"),
        (
            {"Host": {"LogConfig": {"Type": "json-file", "Config": {"compress": "true"}}}},
            "log opt 'compress': only rotated files are",
        ),
        (
            {"Host": {"LogConfig": {"Type": "local", "Config": {"x": "1"}}}},
            "unknown log opt 'x' for local log driver",
        ),
        (
            {"Host": {"LogConfig": {"Type": "json-file", "Config": {"max-size": "x"}}}},
            "log opt 'max-size': 'x' is not a size",
        ),
    ],
)
def test_invalid_field_gets_a_specific_error(said: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument, match="^.*" + message.replace("(", r"\(")):
        run(**said)


@pytest.mark.parametrize(
    "host",
    [
        {"Init": True},
        {"UsernsMode": "x"},
        {"StorageOpt": {"size": "1g"}},
        {"LogConfig": {"Type": "splunk"}},
        {"KernelMemory": 1 << 20},
        {"KernelMemoryTCP": 1 << 20},
    ],
)
def test_unsupported_option_raises_unimplemented(host: dict[str, Any]) -> None:
    with pytest.raises(Unimplemented):
        run(Host=host)


def test_selinux_label_is_rejected_only_if_selinux_is_enabled() -> None:
    asked = {"SecurityOpt": ["label=type:x", "apparmor=y"]}
    run(Host=asked)
    run(Machine(cpus=2, apparmor=AppArmor()), Host=asked)
    with pytest.raises(Unimplemented, match="SELinux is not supported yet"):
        run(Machine(cpus=2, selinux=True), Host=asked)


def test_update_validates_the_same_limits() -> None:
    check_limits(HostConfig(memory=8 << 20, memory_swap=-1), TWO)
    with pytest.raises(InvalidArgument):
        check_limits(HostConfig(memory=-1), TWO)
