"""The container that loads a dump is the service's, cut off from everything that runs."""

from agent.backups.loading_container import loading_request
from shoal.model.apps.files.project_binds import TRACKED_LABEL
from shoal.model.assignment import AssignedTask
from shoal.model.backups.volume_jobs import DumpLoader
from shoal.model.container import Mount, VolumeOptions
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import ContainerSpec


def request_for(*mounts: Mount, **fields):
    container = ContainerSpec(image="postgres", user="70", mounts=mounts)
    task = AssignedTask(
        id="t", service_id="s", service_name="shop_db", name="n", container=container, **fields
    )
    loader = DumpLoader(task=task, service="db", path="/data")
    return loading_request(loader, "shop_data", "staged", {"/srv/key.pem"})


def test_container_has_no_network_port_or_namespace_of_another() -> None:
    options = {"network": "service:vpn", "ipc": "host", "pid": "service:a", "shm-size": "1g"}
    request = request_for(
        host_network=True,
        ports=(PortConfig(target_port=5432, published_port=5432),),
        run_options={**options, "publish": "127.0.0.1:1:1"},
    )
    host = request.host_config
    assert (host.network_mode, host.ipc_mode, host.pid_mode) == ("none", "", "")
    assert not host.port_bindings
    assert (request.user, host.shm_size, host.privileged) == ("70", 1 << 30, False)


def test_container_writes_only_to_the_staged_volume_and_to_empty_ones() -> None:
    seeded = VolumeOptions(labels={TRACKED_LABEL: "files"})
    request = request_for(
        Mount(type="volume", source="shop_data", target="/data/"),
        Mount(type="volume", source="shop_sockets", target="/run/postgresql"),
        Mount(type="bind", source="/var/log/db", target="/log"),
        Mount(type="bind", source="/srv/key.pem", target="/key.pem"),
        Mount(type="volume", source="shop_conf", target="/conf", volume_options=seeded),
        Mount(type="volume", source="shop_tls", target="/tls", read_only=True),
        Mount(type="bind", source="/srv/a.sql", target="/docker-entrypoint-initdb.d/a.sql"),
    )
    assert [(m.type, m.source, m.target, m.read_only) for m in request.host_config.mounts] == [
        ("volume", "staged", "/data/", False),
        ("volume", "", "/run/postgresql", False),
        ("volume", "", "/log", False),
        ("bind", "/srv/key.pem", "/key.pem", True),
        ("volume", "shop_conf", "/conf", True),
        ("volume", "shop_tls", "/tls", True),
        ("tmpfs", "", "/docker-entrypoint-initdb.d", False),
    ]


def test_anonymous_volume_of_the_image_is_staged_too() -> None:
    mount, _ = request_for().host_config.mounts
    assert (mount.source, mount.target) == ("staged", "/data")
