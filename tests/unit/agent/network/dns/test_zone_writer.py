"""The zone file follows the containers, and is never incomplete or outdated."""

from pathlib import Path

from agent.network.dns.zone_writer import ZoneWriter
from shoal.common.dns.server import DnsForwarding
from shoal.common.dns.zone_file import ContainerZones, read_zones, write_zones
from shoal.common.linux.synced_files import staged_file
from shoal.model.dns.answers import Zone
from shoal.model.dns.messages import SrvRecord
from tests.polling import until

IP = bytes([10, 0, 0, 2])
SHARED = Zone(
    network="shared",
    names={"db": (IP,)},
    pointers={IP: "db.shared"},
    host_names={IP: "db"},
    ports={"_sql._tcp.db": (SrvRecord(5432, "db.shared", (IP,)),)},
    aliases={"base": ("db",)},
    subnets=((IP, 24),),
)
OF_APP = Zone(network="shared", names={"db": ()}, pointers={}, final=True, ordered=True)
SHOP = ContainerZones([OF_APP, SHARED], DnsForwarding(external=False))
BLOG = ContainerZones([SHARED], DnsForwarding(servers=("10.0.0.9",)))


def test_each_container_keeps_its_zones_and_shared_ones_are_stored_once(tmp_path: Path) -> None:
    write_zones(tmp_path / "zones", {"blog": BLOG, "shop": SHOP})
    read = read_zones(tmp_path / "zones")
    assert read == {"shop": SHOP, "blog": BLOG}
    assert read["shop"].zones[1] is read["blog"].zones[0]


async def test_previous_file_stays_until_all_containers_are_adopted(tmp_path: Path) -> None:
    write_zones(file := tmp_path / "zones", {"shop": SHOP, "blog": BLOG})
    writer = ZoneWriter(file)
    writer.put("shop", SHOP)
    writer.stop()
    assert read_zones(file).keys() == {"shop", "blog"}


async def test_changes_are_written_soon_and_at_the_stop(tmp_path: Path) -> None:
    writer = ZoneWriter(file := tmp_path / "zones")
    writer.start()
    writer.put("shop", SHOP)
    await until(lambda: read_zones(file) == {"shop": SHOP})
    writer.put("blog", BLOG)
    writer.remove("shop")
    writer.stop()
    assert read_zones(file) == {"blog": BLOG}


async def test_file_that_cannot_be_updated_is_removed(tmp_path: Path) -> None:
    writer = ZoneWriter(file := tmp_path / "zones")
    writer.start()
    staged_file(file).mkdir()
    writer.put("shop", SHOP)
    await until(lambda: not file.exists())
    staged_file(file).rmdir()
    writer.stop()
    assert read_zones(file) == {"shop": SHOP}
