"""Fixed IP and MAC addresses, and subnets with few addresses, against the real control loop."""

from collections.abc import Sequence
from typing import Any

import pytest

from agent.engine.tasks.task_to_container import attachments_of
from manager.apps.compose.conversion import convert
from manager.apps.files.edits import converted
from manager.apps.intents.edit import edit_intent
from manager.apps.services.service_specs import with_network_names
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.assignments.networks import task_networks
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.assignment import AssignedTask
from shoal.model.changes import Event
from shoal.model.compose.compose_text import compose_document
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import without_prefix
from shoal.model.ids import NetworkID
from shoal.model.objects import Task
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated

DNS, NEXT = "172.29.7.2", "172.29.7.3"
MAC = "02:00:00:00:00:35"


def on_lan(address: str = "", image: str = "web", **options: object) -> dict[str, Any]:
    return {"image": image, "networks": {"lan": {"ipv4_address": address, **options}}}


def app(prefix: int = 24, config: Any = None, **services: dict[str, Any]) -> dict[str, Any]:
    subnet = {"subnet": f"172.29.7.0/{prefix}", **(config or {})}
    return project(**services) | {"networks": {"lan": {"ipam": {"config": [subnet]}}}}


def running_task(cluster: AppCluster, name: str) -> Task:
    (identity,) = cluster.running(name)
    task = cluster.memory.task(identity)
    assert task is not None
    return task


def address_of(cluster: AppCluster, name: str) -> str:
    return without_prefix(running_task(cluster, name).networks[0].addresses[0])


async def refusal(cluster: AppCluster, document: dict[str, Any]) -> str:
    with pytest.raises(InvalidArgument) as raised:
        await cluster.plan(document)
    return str(raised.value)


@simulated
async def test_address_is_reserved_before_its_service_exists(cluster: AppCluster) -> None:
    document = app(a=on_lan(), b=on_lan(), dns=on_lan(DNS))
    assert (await cluster.deploy(document, services=("a", "b"))).succeeded
    assert (await cluster.deploy(document)).succeeded
    assert address_of(cluster, "dns") == DNS
    assert not cluster.service("dns").endpoint.virtual_ips
    assert {change.action for change in (await cluster.plan(document)).values()} == {"keep"}


@simulated
async def test_nodes_get_one_endpoint_for_the_address_during_updates(
    cluster: AppCluster,
) -> None:
    await cluster.deploy(app(dns=on_lan(DNS, mac_address=MAC)))
    network = NetworkID(cluster.service("dns").spec.task_template.networks[0].target)
    assignments, holders, shared = NetworkAssignments(), [], []

    def observe(events: Sequence[Event]) -> None:
        for event in events:
            assignments.note(event, cluster.memory)
        assigned = assignments.of(cluster.memory, network)
        assert assigned is not None
        holders.append([(e.task_id, e.addresses, e.mac) for e in assigned.endpoints.values()])
        shared.append(len(cluster.memory.tasks_on_network(network)))

    old, stop = running_task(cluster, "dns"), cluster.memory.listen(observe)
    update = {"deploy": {"update_config": {"order": "start-first"}}}
    assert (
        await cluster.deploy(app(dns=on_lan(DNS, "v2", mac_address=MAC) | update))
    ).succeeded
    stop()
    assert "the old task stops first" in cluster.notices
    assert max(shared) == 2  # the new task pulls its image while the old one stops
    assert max(map(len, holders)) == 1
    assert holders[0] == [(old.id, (DNS,), MAC)]
    assert holders[-1] == [(running_task(cluster, "dns").id, (DNS,), MAC)]
    assert not assignments.failures


@simulated
async def test_address_survives_a_failed_update_and_a_rollback(cluster: AppCluster) -> None:
    await cluster.deploy(app(dns=on_lan(DNS)))
    assert not (await cluster.deploy(app(dns=on_lan(DNS, "crash")))).succeeded
    assert address_of(cluster, "dns") == DNS
    assert (await cluster.deploy(app(dns=on_lan(NEXT)))).succeeded
    assert (await cluster.rollback(1)).succeeded
    assert address_of(cluster, "dns") == DNS


@simulated
async def test_services_swap_their_addresses(cluster: AppCluster) -> None:
    await cluster.deploy(app(a=on_lan(DNS), b=on_lan(NEXT)))
    assert (await cluster.deploy(app(a=on_lan(NEXT), b=on_lan(DNS)))).succeeded
    assert (address_of(cluster, "a"), address_of(cluster, "b")) == (NEXT, DNS)


@simulated
async def test_address_in_use_by_another_service_is_rejected(cluster: AppCluster) -> None:
    await cluster.deploy(app(web=on_lan()))
    task, virtual_ip = address_of(cluster, "web"), DNS
    message = await refusal(cluster, app(web=on_lan(), dns=on_lan(task)))
    assert "is in use by task shop_web.1." in message
    message = await refusal(cluster, app(web=on_lan(), dns=on_lan(virtual_ip)))
    assert "is the virtual IP of service shop_web" in message
    assert (await cluster.deploy(app(web=on_lan(virtual_ip)))).succeeded
    assert address_of(cluster, "web") == virtual_ip


@simulated
async def test_dry_run_refuses_impossible_addresses(cluster: AppCluster) -> None:
    aux = {"aux_addresses": {"router": DNS}}
    for expected, document in {
        "is outside network shop_lan": app(dns=on_lan("172.29.8.2")),
        "is the gateway": app(dns=on_lan("172.29.7.1")),
        "is the broadcast address": app(dns=on_lan("172.29.7.255")),
        "is the auxiliary address router": app(config=aux, dns=on_lan(DNS)),
        "belongs to service shop_b": app(a=on_lan(DNS), b=on_lan(DNS)),
        "deploy.replicas: a fixed IP": app(dns=on_lan(DNS) | {"scale": 2}),
        "belongs to one task": app(dns=on_lan(DNS) | {"deploy": {"mode": "global"}}),
        "ipv4_address: expected an IPv4 address": app(dns=on_lan(f"{DNS}/24")),
        "expected a unicast MAC address": app(dns=on_lan(mac_address="01:00:00:00:00:01")),
        f"MAC address {MAC}": app(a=on_lan(mac_address=MAC), b=on_lan() | {"mac_address": MAC}),
        "a subnet under ipam.config": project(dns=on_lan(DNS)) | {"networks": {"lan": {}}},
    }.items():
        assert expected in await refusal(cluster, document)


@simulated
async def test_other_apps_cannot_use_reserved_subnet_or_address(cluster: AppCluster) -> None:
    await cluster.deploy(app(web=on_lan(), dns=on_lan(DNS)), "blog", services=("web",))
    assert "overlaps with 172.29.7.0/24" in await refusal(cluster, app(dns=on_lan(NEXT)))
    external = {"networks": {"lan": {"external": True, "name": "blog_lan"}}}
    assert "reserved by app blog" in await refusal(cluster, project(dns=on_lan(DNS)) | external)
    assert (await cluster.deploy(project(dns=on_lan("172.29.7.53")) | external)).succeeded
    await cluster.deploy(project(web=on_lan()) | external, remove_orphans=True)
    assert cluster.memory.keyed(AddressPlan, APP) is None


@simulated
async def test_small_subnet_fits_as_many_tasks_as_with_compose(cluster: AppCluster) -> None:
    def document(image: str) -> dict[str, Any]:
        return app(29, dns=on_lan(DNS, image), **dict.fromkeys("abcd", on_lan(image=image)))

    for image in ("one", "two"):
        assert not any(
            change.unplaced for change in (await cluster.plan(document(image))).values()
        )
        assert (await cluster.deploy(document(image))).succeeded
    assert len({address_of(cluster, name) for name in ("dns", *"abcd")}) == 5
    plan = await cluster.plan(app(29, dns=on_lan(DNS), **dict.fromkeys("abcde", on_lan())))
    assert "no free address" in "".join(change.reason for change in plan.values())


@simulated
async def test_virtual_ips_are_dropped_when_subnet_runs_short(cluster: AppCluster) -> None:
    await cluster.deploy(app(29, a=on_lan(), b=on_lan()))
    before = cluster.running("a")
    assert cluster.service("a").endpoint.virtual_ips
    assert (await cluster.deploy(app(29, a=on_lan(), b=on_lan(), c=on_lan()))).succeeded
    assert "too few addresses for virtual IPs" in cluster.notices
    assert not cluster.service("a").endpoint.virtual_ips
    assert cluster.running("a") == before


@simulated
async def test_macvlan_works_with_single_address_ip_range(cluster: AppCluster) -> None:
    for image in ("one", "two"):
        config = {"ip_range": "172.29.7.200/32"}
        document = app(24, config, web=on_lan(image=image), dns=on_lan(DNS, image))
        document["networks"]["lan"] |= {"driver": "macvlan", "driver_opts": {"parent": "eth0"}}
        assert (await cluster.deploy(document)).succeeded
        assert (address_of(cluster, "web"), address_of(cluster, "dns")) == ("172.29.7.200", DNS)


@simulated
async def test_interface_settings_reach_the_container(cluster: AppCluster) -> None:
    lan = on_lan(ipv6_address="FD00:7::0053", priority=5, link_local_ips=["169.254.1.1"])
    lan["networks"]["default"] = {"interface_name": "eth0", "gw_priority": 1}
    document = app(dns=lan | {"mac_address": MAC.replace(":", "-")})
    document["networks"]["lan"]["enable_ipv6"] = True
    document["networks"]["lan"]["ipam"]["config"].append({"subnet": "fd00:7::/64"})
    assert (await cluster.deploy(document)).succeeded
    assert "gw_priority: counts only against macvlan" in cluster.notices
    task = running_task(cluster, "dns")
    assigned = AssignedTask(
        id=task.id,
        service_id=task.service_id,
        service_name="",
        name="",
        networks=task_networks(task),
    )
    first, second, _ = attachments_of(assigned)
    assert (first.addresses[1], first.mac) == ("fd00:7::53/64", MAC)
    assert (first.interface, first.link_local) == ("eth1", ("169.254.1.1/16",))
    assert second.interface == "eth0"


def test_generated_compose_file_keeps_address_keys() -> None:
    settings: dict[str, Any] = {
        "ipv4_address": DNS,
        "mac_address": MAC,
        "link_local_ips": ["169.254.1.1"],
    }
    spec = convert(APP, app(dns=on_lan(**settings)), {}, {}).services["dns"].spec
    assert compose_document([spec])["services"]["dns"]["networks"] == {"lan": settings}


@simulated
async def test_fixed_ipv6_address_keeps_its_mac_address(cluster: AppCluster) -> None:
    macs = set()
    for image in ("one", "two"):
        document = app(dns=on_lan(image=image, ipv6_address="fd00:7::53"))
        document["networks"]["lan"]["enable_ipv6"] = True
        document["networks"]["lan"]["ipam"]["config"].append({"subnet": "fd00:7::/64"})
        assert (await cluster.deploy(document)).succeeded
        macs.add(task_networks(running_task(cluster, "dns"))[0].mac)
    assert len(macs) == 1


@simulated
async def test_editor_changes_the_address_of_a_long_named_service(cluster: AppCluster) -> None:
    key = "k" * 60
    await cluster.deploy(app(24, None, **{key: on_lan(DNS)}))
    (service,) = cluster.memory.services_of_app(APP)
    names: dict[str, str] = {network.id: network.name for network in cluster.memory.networks()}
    stored = [with_network_names(service.spec, names)]
    shown, edited = compose_document(stored), compose_document(stored)
    edited["services"][key]["networks"]["lan"]["ipv4_address"] = NEXT
    before, after = (
        converted({"services": d["services"], "networks": {"lan": {}}}, {}, stored)
        for d in (shown, edited)
    )
    assert (await cluster.roll_out(edit_intent(cluster.memory, before, after), 0)).succeeded
    tasks = cluster.memory.tasks_of_service(service.id)
    assert [t.networks[0].addresses for t in tasks if t.wanted] == [(f"{NEXT}/24",)]


@simulated
async def test_address_is_reclaimed_from_unplaced_crashed_and_removed_tasks(
    cluster: AppCluster,
) -> None:
    nowhere = {"deploy": {"placement": {"constraints": ["node.hostname==nowhere"]}}}
    job = {"deploy": {"mode": "replicated-job"}}
    for earlier in (on_lan(DNS) | nowhere, on_lan(DNS, "crash"), on_lan(DNS, "job") | job):
        await cluster.deploy(app(dns=earlier))
        assert (await cluster.deploy(app(dns=on_lan(DNS)))).succeeded
    assert (await cluster.deploy(app(renamed=on_lan(DNS)), remove_orphans=True)).succeeded
    assert address_of(cluster, "renamed") == DNS
