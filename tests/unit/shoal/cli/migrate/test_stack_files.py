"""Stack files in the old Compose format."""

import msgspec
import yaml

from shoal.cli.migrate.inventory import Inventory, Network, Service
from shoal.cli.migrate.stack_files import export
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.stack_labels import APP_LABEL


def cluster_of(*stacks: str) -> Inventory:
    template = {
        "ContainerSpec": {
            "Image": "shop:1",
            "Env": ["A=$b", "N=y"],
            "Groups": ["audio"],
            "Hosts": ["fd00::1 db"],
            "Mounts": [{"Type": "volume", "Source": "v{{.Task.Slot}}", "Target": "/data"}],
        },
        "Resources": {"Limits": {"NanoCPUs": 10 * 10**9}},
        "Networks": [{"Target": "front"}],
    }
    specs = {
        s: {"Name": f"{s}_web", "Labels": {APP_LABEL: s}, "TaskTemplate": template}
        for s in stacks
    }
    return Inventory(
        services={s: msgspec.convert({"ID": s, "Spec": specs[s]}, Service) for s in stacks},
        networks={"front": Network(name="front", driver="overlay", options={"encrypted": ""})},
    )


def test_export_uses_legacy_types_and_notes_newer_keys() -> None:
    result = export(cluster_of("shop"), [])
    document = yaml.safe_load(result.files["shop.yaml"])
    assert document["services"]["web"] == {
        "image": "shop:1",
        "environment": {"A": "$$b", "N": "y"},
        "extra_hosts": ["db:fd00::1"],
        "volumes": ["v_.Task.Slot_:/data"],
        "networks": ["front"],
        "deploy": {"replicas": 1, "resources": {"limits": {"cpus": "10"}}},
    }
    assert document["volumes"] == {"v_.Task.Slot_": {"name": "v{{.Task.Slot}}"}}
    assert b'"N": "y"' in result.files["shop.yaml"]
    assert result.notes[0].startswith("shop_web: group_add is left out")


def test_one_off_task_is_left_out_because_the_swarm_would_run_it_again() -> None:
    services = dict(cluster_of("shop").services)
    spec = msgspec.to_builtins(services["shop"].spec) | {
        "Name": "shop_web-run-abc",
        "Labels": {APP_LABEL: "shop", RUN_OF_LABEL: "shop_web"},
    }
    services["run"] = msgspec.convert({"ID": "run", "Spec": spec}, Service)
    result = export(msgspec.structs.replace(cluster_of("shop"), services=services), [])
    assert list(yaml.safe_load(result.files["shop.yaml"])["services"]) == ["web"]


def test_only_the_first_stack_creates_a_shared_network() -> None:
    files = export(cluster_of("blog", "shop"), []).files.values()
    assert [yaml.safe_load(text)["networks"]["front"] for text in files] == [
        {"name": "front", "driver": "overlay", "driver_opts": {"encrypted": ""}},
        {"name": "front", "external": True},
    ]


def test_project_files_get_a_note_and_volumes_lose_their_seed() -> None:
    image = f"shoal.invalid/files:{'a' * 64}@sha256:{'b' * 64}"
    options: dict[str, object] = {
        "Labels": {"io.shoal.bind.path": "./data", "io.shoal.bind.tracked": image}
    }
    mounts = [
        {"Type": "image", "Source": image, "Target": "/site"},
        {"Type": "volume", "Source": "a_data", "Target": "/data", "VolumeOptions": options},
        {
            "Type": "volume",
            "Source": "a_data",
            "Target": "/db",
            "VolumeOptions": options | {"Subpath": "db"},
        },
    ]
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a", "Mounts": mounts}}}
    service = msgspec.convert({"ID": "s", "Spec": spec}, Service)
    result = export(Inventory(services={"s": service}), [])
    text = result.files["services.yaml"].decode()
    assert "a_data:/data" in text
    assert "shoal" not in text
    assert any("the project's files at /site are left out" in note for note in result.notes)
    assert any("/db must show only db of volume a_data" in note for note in result.notes)


def test_stack_name_cannot_escape_the_directory() -> None:
    assert list(export(cluster_of("../x"), []).files) == ["..%2Fx.yaml"]


def test_sidecar_is_left_out_instead_of_getting_its_own_network() -> None:
    cluster = cluster_of("shop")
    labels = {APP_LABEL: "shop", "shoal.run.network": "service:shop_web"}
    spec = {"Name": "shop_client", "Labels": labels, "TaskTemplate": {"ContainerSpec": {}}}
    sidecar = msgspec.convert({"ID": "client", "Spec": spec}, Service)
    services = {**cluster.services, "client": sidecar}
    written = export(msgspec.structs.replace(cluster, services=services), [])
    assert list(yaml.safe_load(written.files["shop.yaml"])["services"]) == ["web"]
    assert "shop_client is left out" in written.notes[0]
