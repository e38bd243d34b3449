"""The checks of the data key name the right file, and do not undo a restore."""

import asyncio
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from manager.backup.cluster_restore.restorer import Restorer
from manager.ca.authority import EtcdAuthority
from manager.nodes.membership.intact_files import require_right_data_key
from manager.nodes.membership.secret_files import ManagerFiles
from shoal.common.cluster.vital_files import (
    data_key_file,
    keep_spare_copies,
    repair_vital_files,
)
from shoal.common.host.config import HostConfig
from shoal.model.errors import Internal
from tests.unit.shoal.common.test_vital_files import (
    KEY,
    UNLOCK_KEY,
    reasons,
    save_etcd_certificate,
)


@pytest.fixture
def config(tmp_path):
    config = HostConfig(state=str(tmp_path), run=str(tmp_path / "run"), address="10.0.0.1")
    save_etcd_certificate(ManagerFiles(config))
    ManagerFiles(config).save_data_key(KEY)
    keep_spare_copies(config, is_key_verified=True)
    return config


@pytest.mark.looptime
@pytest.mark.parametrize("name", ["data.key", "data.key.sealed"])
async def test_key_that_does_not_decrypt_the_store_is_reported(config, name):
    ManagerFiles(config).apply_autolock(KEY, UNLOCK_KEY if "sealed" in name else "")
    authorities = Mock(secrets=Mock(side_effect=Internal("cannot decrypt")))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await require_right_data_key(config, authorities)
    assert f"manager/{name} is damaged: it does not decrypt" in reasons(config)


def test_restored_key_survives_a_review_that_has_read_the_old_key(config, monkeypatch):
    files, now = ManagerFiles(config), datetime(2026, 1, 1, tzinfo=UTC)
    save_data_key, spare = files.save_data_key, data_key_file(config).spare

    def save_during_review(key):
        """The agent reads the files before the key is saved, and writes the spare after it."""
        keep_spare_copies(config)
        reviewed = spare.read_bytes()
        save_data_key(key)
        spare.write_bytes(reviewed)

    monkeypatch.setattr(files, "save_data_key", save_during_review)
    authorities = Mock(
        etcd=lambda: EtcdAuthority.create(now),
        secrets=lambda: Mock(unlock_key=""),
        cluster=lambda: Mock(id="cluster"),
    )
    restorer = Restorer(config, Mock(), Mock(), Mock(), Mock(now=lambda: now), Mock(), Mock())
    restorer._begin(files, b"n" * 32, authorities, "node")
    repair_vital_files(config)
    assert files.data_key() == b"n" * 32
