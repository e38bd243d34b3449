"""The steps that make and delete a copy, and convert a volume from and to a directory."""

from agent.replication.copy import Copy
from agent.replication.marks import new_mark
from agent.replication.primary import wait_for_tasks
from agent.replication.sizes import size_for_files, whole_chunks
from shoal.model.errors import Unavailable
from shoal.model.replication.history import Generation
from shoal.model.replication.records import Phase


async def hold(copy: Copy) -> None:
    """Reserve the volume's name on this node."""
    await _take_name(copy)
    await copy.env.host.hold(copy.name, copy.record.labels)


async def _take_name(copy: Copy) -> None:
    await copy.env.require()
    if copy.node.names.setdefault(copy.name, copy.uid) != copy.uid:
        raise Unavailable("this node still has a copy of an earlier volume of that name")
    await copy.save(has_name=True)


async def create(copy: Copy) -> None:
    """Make an empty file system."""
    await copy.save(mark="", is_sealed=False)
    await copy.local.create(whole_chunks(copy.record.size))
    await _note_new_image(copy)


async def convert(copy: Copy) -> None:
    """Make a file system with the files of the plain volume, which is kept."""
    await _take_name(copy)
    await wait_for_tasks(copy)
    await copy.save(has_original=True, mark="", is_sealed=False)
    original = await copy.env.host.hold_directory(copy.name)
    data, files = await copy.env.measure(original)
    await copy.local.create(size_for_files(data, files, copy.record.size), original)
    await _note_new_image(copy)


async def _note_new_image(copy: Copy) -> None:
    mark = new_mark(Generation(epoch=copy.record.epoch), copy.env.ids.new())
    await copy.save(is_complete=True, mark=mark, next_mark="")


async def reserve(copy: Copy) -> None:
    """Reserve the volume's size on the secondary."""
    await copy.local.reserve(whole_chunks(copy.record.size))


async def note_lost_image(copy: Copy) -> None:
    """Forget what was known about an image that is gone, before a blank one replaces it."""
    await copy.save(is_complete=False, mark="", next_mark="", is_sealed=False)


async def save_first_record(copy: Copy) -> None:
    """Begin a copy's saved state. If the copy is already current, its state was lost."""
    record = copy.record
    has_data = record.phase in (Phase.REPLICATED, Phase.REVERTING)
    if has_data and copy.node.id in record.current and (await copy.observe()).reserved:
        peer = record.secondary if record.primary == copy.node.id else None
        is_running = copy.observed.engine != ""
        # It may have asked for a join. Without a peer, a running link counts for nothing.
        await copy.save(
            is_complete=True, join_epoch=record.epoch, peer=None if is_running else peer
        )
    else:
        await copy.save()


async def evict(copy: Copy) -> None:
    """Kill the containers that used the mount of a killed volume engine (rule 3)."""
    is_primary = copy.record.primary == copy.node.id
    reason = "its volume engine has ended" if is_primary else "it is in use on another node"
    if copy.saved.discard is not None:
        reason = "its copy on this node is being deleted"
    await copy.env.host.vacate(copy.name, reason, kill=True)
    copy.may_have_users = False


async def drop_original(copy: Copy) -> None:
    await copy.env.host.drop_original(copy.name)
    await copy.save(has_original=False)


async def revert(copy: Copy) -> None:
    """Copy the files to a directory, which a `Discard` then makes the plain volume."""
    epoch = copy.record.epoch
    await copy.save(has_original=True)
    await copy.env.host.replace_original(copy.name, copy.local.extract)
    copy.reverted_epoch = epoch


async def discard(copy: Copy) -> None:
    """Delete the image, and free the name or give it to the plain volume."""
    order, host = copy.saved.discard, copy.env.host
    if copy.is_held and order is not None and order.keeps_directory:
        await host.restore_original(copy.name)
    await copy.local.remove()
    if copy.is_held:
        await host.forget(copy.name)
    await copy.env.states.remove(copy.uid)
    copy.is_deleted = True
