"""Simulates the file sizes, quota and defragmentation of store members.

As in etcd, a write that would reach a member's quota raises that member's alarm. Until the
alarm is cleared, all members refuse writes, however small. Used by `simulated_store`.
"""

from manager.store import kv


class QuotaFiles:
    """Tracks each member's file size and alarm. All members have the same quota."""

    def __init__(self, quota: int) -> None:
        self.quota = quota
        self.full: set[int] = set()
        self.log = 0  # bytes ever written
        self.data = 0
        """Bytes in use. As in etcd, freed bytes are counted only after the next write."""
        self._last_data = 0
        self._largest = 0
        self._defragmented: dict[int, int] = {}

    def size(self, member: int) -> int:
        """Return a member's file size: its peak since the last defragmentation."""
        return self._defragmented.get(member, self._largest)

    def admit(self, written: int, member: int) -> None:
        """Count the bytes that a request writes, or reject it if over quota."""
        if written and (self.full or self.size(member) + written >= self.quota):
            self.full = self.full or {member}
            raise kv.NoSpace("the store says: etcdserver: mvcc: database space exceeded")
        self.log += written

    def set_data_size(self, data: int) -> None:
        """Set the bytes in use after a write. Free pages are used before a file grows."""
        self.data, self._last_data = max(data, self._last_data), data
        self._largest = max(self._largest, data)
        for member, size in self._defragmented.items():
            self._defragmented[member] = max(size, data)

    def defragment(self, member: int, data: int) -> None:
        """Shrink a member's file to the size of its data."""
        self.data = self._last_data = data
        self._defragmented[member] = data
