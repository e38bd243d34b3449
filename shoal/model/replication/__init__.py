"""Replicated volumes: the record, users' requests and nodes' reports.

A replicated volume has a copy on each of two nodes. The *primary* is mounted; a copy is
*current* if it has every acknowledged write, and *stale* otherwise. Only the leader changes a
record, and each change raises its epoch. No rule depends on a clock.

1. **Drop.** The primary asks to remove a silent copy from `current`, naming the epoch. It
   acknowledges writes without that copy only after it has saved a record that lacks it.
2. **Promote.** If the primary's node is down, the leader makes another member of `current` the
   primary and the only member. Its agent saves the record, ends the server, and then mounts. A
   drop and a promotion change the same record, so only one of them happens.
3. **Fence.** The old primary gets neither an answer nor a drop, so no flush returns. When its
   agent learns of the newer epoch, it kills the volume engine, then the containers.
4. **Join.** After catching up, the primary durably notes its request and asks to add the copy.
   From then on rule 1 holds, also if the answer is lost: it goes on alone only after it has
   seen a higher epoch without that copy in `current`.
5. **New key.** Each join uses a new key, kept in tmpfs. A rebooted copy may have lost unflushed
   writes, and is never reconnected silently.
6. **Start.** After a clean stop all copies stay current. After a crash or an I/O error the
   primary asks for a drop before it mounts, and the copy is compared.
7. **No current copy is up.** The service waits. Only a person may promote a stale copy.
8. **Restore.** After `shoal restore` or `--force-new-cluster` a record may be old. The leader
   changes no role until the nodes of its copies have reported, or a person says so. The highest
   epoch wins, and no epoch is used twice.
9. **Snapshots.** A copy whose generation has fallen is neither used nor promoted, and a copy
   lets no primary of a lower generation overwrite it. Only a person may choose such a copy.

A missing record never means deletion: only a `Discard` deletes an image.
"""
