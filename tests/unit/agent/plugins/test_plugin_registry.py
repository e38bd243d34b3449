"""Listing the plugins of a host, which the agent does for every heartbeat."""

from agent.plugins import discovery
from agent.plugins.kinds import LOG_DRIVER, VOLUME_DRIVER
from agent.plugins.registry import PluginRegistry


def test_listing_both_kinds_of_plugins_reads_the_directories_once(monkeypatch):
    reads = []
    monkeypatch.setattr(
        discovery, "names", lambda locations: reads.append(locations) or ["nfs"]
    )
    registry = PluginRegistry(())
    assert (registry.names(VOLUME_DRIVER), registry.names(LOG_DRIVER)) == (["nfs"], [])
    assert len(reads) == 1
