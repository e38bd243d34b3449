"""Keys and identities come back from their spare copies, and are never made anew."""

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agent.disk.damage_review import DamageReview
from manager.ca.authority import ClusterAuthority, EtcdAuthority
from manager.nodes.membership.secret_files import ManagerFiles
from shoal.cli.doctor.finding import CheckedHost
from shoal.cli.doctor.state_files import state_files
from shoal.common.cluster.advertise import Advertised, save_choice
from shoal.common.cluster.vital_files import (
    keep_spare_copies,
    repair_vital_files,
    why_not_a_node,
)
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import remove_unlocked_key
from shoal.common.host.mesh_file import mesh_device
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.pki.certificates import Role, new_csr_pem, new_key_pem
from shoal.common.pki.identity import IdentityStore
from shoal.common.pki.unlock_key import format_unlock_key
from tests.damage.file_damage import ALL_DAMAGES, garbage, put_back
from tests.unit.shoal.common.test_certificates_and_identity import (  # noqa: F401 - a fixture
    authority,
    make_identity,
    subject,
)

KEY, UNLOCK_KEY = bytes(range(32)), format_unlock_key(b"u" * 32)


def save_etcd_certificate(files: ManagerFiles) -> None:
    now, key = datetime(2026, 1, 1, tzinfo=UTC), new_key_pem()
    etcd = EtcdAuthority.create(now)
    signed = etcd.sign(new_csr_pem(key), subject(role=Role.MANAGER), now)
    files.save_tls(certificate=signed, key=key, roots=etcd.roots_pem)


@pytest.fixture
def state(tmp_path: Path) -> Path:
    return tmp_path / "state"


@pytest.fixture
def config(state: Path, authority: ClusterAuthority) -> HostConfig:  # noqa: F811
    config = HostConfig(state=str(state), run=str(state.with_name("run")))
    IdentityStore(state / "identity").save(make_identity(authority, subject()))
    save_etcd_certificate(ManagerFiles(config))
    ManagerFiles(config).save_data_key(KEY)
    keep_spare_copies(config, is_key_verified=True)
    return config


def reasons(config: HostConfig) -> str:
    return " ".join(p.reason for p in DamagedFiles(config.state, config.run).problems())


@pytest.mark.parametrize("way", [*ALL_DAMAGES, "deleted"])
def test_damaged_keys_are_restored(config, state, way):
    files = [state / name for name in ("identity/node.key", "manager/data.key")]
    before = [file.read_bytes() for file in files]
    for file in files:
        ALL_DAMAGES.get(way, Path.unlink)(file)
    assert len(list(state_files(CheckedHost(config=config)))) == 2
    repair_vital_files(config)
    assert [file.read_bytes() for file in files] == before
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600, 0o600]
    assert all(str(file) in reasons(config) for file in files)


def test_node_whose_identity_directory_is_lost_stays_out_of_its_cluster(config, state):
    (state / "agent.json").touch()
    shutil.rmtree(state / "identity")
    repair_vital_files(config)
    assert "lacks node.key" in reasons(config)
    assert "lacks node.key" in why_not_a_node(config)


def test_lost_mesh_directory_is_reported_and_its_key_not_made_anew(config, state):
    (state / "agent.json").touch()
    save_choice(config, Advertised(address="10.31.192.1", interface=mesh_device(config)))
    repair_vital_files(config)
    assert "mesh is damaged: it lacks private-key" in reasons(config)
    assert not list((state / "mesh").iterdir())


def test_valid_key_of_another_certificate_is_damage(config, state):
    before = (key := state / "identity/node.key").read_bytes()
    key.write_bytes(new_key_pem())
    repair_vital_files(config)
    assert key.read_bytes() == before


def test_key_without_spare_stays_and_is_reported_until_it_is_put_back(config, state):
    before = (key := state / "identity/node.key").read_bytes()
    garbage(key)
    garbage(state / "identity/node.key.spare")
    damaged = key.read_bytes()
    repair_vital_files(config)
    assert key.read_bytes() == damaged
    assert str(key) in reasons(config)
    assert str(key) in why_not_a_node(config)
    put_back(key, before)
    DamageReview(config).review()
    assert reasons(config) == why_not_a_node(config) == ""


def test_running_agent_restores_only_what_two_reviews_see_damaged(config, state):
    review, before = DamageReview(config), (key := state / "manager/etcd.key").read_bytes()
    review.review()
    key.write_bytes(new_key_pem())  # as if its certificate were about to be written
    review.review()
    assert key.read_bytes() != before
    review.review()
    assert key.read_bytes() == before


def test_files_that_an_earlier_version_replaced_win_over_spares(config, state, authority):  # noqa: F811
    other = HostConfig(state=str(state.with_name("other")), run=config.run)
    identity = make_identity(authority, subject(), timedelta(days=1))
    IdentityStore(Path(other.state, "identity")).save(identity)
    save_etcd_certificate(ManagerFiles(other))
    ManagerFiles(other).save_data_key(b"n" * 32)
    shutil.copytree(other.state, state, dirs_exist_ok=True)
    repair_vital_files(config)
    assert IdentityStore(state / "identity").load() == identity
    assert ManagerFiles(config).data_key() == b"n" * 32
    assert not reasons(config)


def test_leaving_and_autolock_leave_no_spare_key(config, state):
    IdentityStore(state / "identity").remove()
    ManagerFiles(config).apply_autolock(KEY, UNLOCK_KEY)
    for _ in range(2):
        assert not list((state / "identity").iterdir())
        assert not any(KEY in file.read_bytes() for file in (state / "manager").iterdir())
        repair_vital_files(config)


@pytest.mark.parametrize("way", sorted(ALL_DAMAGES.keys() - {"garbage"}))
def test_unlock_names_damaged_encrypted_key(config, state, way):
    """Garbage of the right length cannot be told from a wrong unlock key."""
    files, sealed = ManagerFiles(config), state / "manager/data.key.sealed"
    files.apply_autolock(KEY, UNLOCK_KEY)
    remove_unlocked_key(config)
    before = sealed.read_bytes()
    ALL_DAMAGES[way](sealed)
    with pytest.raises(DamagedFile, match=r"data\.key\.sealed"):
        files.unlock(UNLOCK_KEY)
    assert str(sealed) in reasons(config)
    put_back(sealed, before)
    files.unlock(UNLOCK_KEY)
    assert not reasons(config)
