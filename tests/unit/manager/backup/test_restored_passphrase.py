"""The passphrase that has replaced a backup's, from the host's route to the new store."""

import gzip
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import msgspec
from msgspec.structs import replace

from agent.api.restore import RestoreHandlers
from manager.backup.cluster.snapshot import Record, Snapshot, memory_of
from manager.backup.cluster_restore.restorer import with_passphrase
from manager.backup.cluster_restore.server import _split_origin
from manager.backup.volumes.storages import Storages
from manager.store.codec import encode_object
from manager.store.encryption import Sealer
from manager.store.keys import object_key
from shoal.common.host.config import HostConfig
from shoal.model.backups.recreation import Origin
from shoal.model.cluster_backups import Credentials
from tests.simulation.virtual_time import virtual_test
from tests.unit.manager.backup.test_recreation import NOW, SCHEDULE


async def chunks_of(body: bytes):
    yield body


@virtual_test
async def test_host_passes_the_passphrase_on():
    origin, snapshot = Origin(passphrase="now\n"), gzip.compress(b"{}\n")
    body = msgspec.json.encode(origin) + b"\n" + snapshot
    call = Mock(chunks=lambda _: chunks_of(body), flag="origin".__eq__)
    call.request.content_length = len(body)
    node, commands = Mock(config=HostConfig()), AsyncMock()
    handlers = RestoreHandlers(node, commands, Mock(), Path("unused.sock"))
    handlers._state = AsyncMock()
    await handlers.restore(call)
    sent = commands.restore_backup.call_args
    assert sent.kwargs == {"force": False, "has_origin": True}
    found, rest = await _split_origin(chunks_of(sent.args[0]))
    assert (found, [chunk async for chunk in rest]) == (origin, [snapshot])


@virtual_test
async def test_store_gets_the_current_passphrase_and_keeps_the_place_and_keys():
    sealer, old = Sealer(key := b"k" * 32), Credentials(passphrase="then", access_key="key")
    schedule = replace(SCHEDULE, sealed=sealer.seal(msgspec.json.encode(old), SCHEDULE.id))
    records = [Record(object_key(schedule), encode_object(schedule))]
    snapshot = Snapshot(Mock(data_key=key), records, await memory_of(records), Mock())
    store = await memory_of(with_passphrase(snapshot, "now", NOW).records)
    source = Storages(store, sealer, None).scheduled()
    assert source.credentials == replace(old, passphrase="now")
    assert source.destination == SCHEDULE.spec.destination
