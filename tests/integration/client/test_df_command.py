"""What `shoal df` says about the things that its report does not cover."""

import msgspec

from shoal import __version__
from shoal.cli.__main__ import main
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.api.usage import DiskReport, DiskRow, Size
from tests.integration.client.fake_managers import FakeCluster


def test_report_of_one_app_does_not_claim_that_its_images_cannot_be_freed(hosts, capfd):
    kinds = ("volumes", "images", "builds", "containers", "logs", "total")
    row = DiskRow(name="shop", **dict.fromkeys(kinds, Size(bytes=10**9)))
    empty = dict.fromkeys(("nodes", "volumes", "backups", "freeable", "missing"), ())
    report = DiskReport(apps=(row,), about_backups="Not all.", is_measuring=False, **empty)
    cluster = hosts.start(FakeCluster("c1", {"m1": ("manager", "10.0.0.1")}), saved_as="prod")
    versions = ApiVersions(versions=(API_VERSION,), release=__version__)
    cluster.answers = msgspec.to_builtins(
        {"/shoal/versions": versions, "/shoal/v1/usage/disk": report}
    )
    assert main(["df", "shop"]) == 0
    printed = capfd.readouterr().out
    assert "Nothing that can be freed" not in printed
    assert "an admin sees how" in printed
    assert printed.endswith("Not all.\n")
