"""Runs nftables commands through the library libnftables.

That takes less than a millisecond, while a child process `nft` takes 19 ms. The commands of one
call are one transaction, as with `nft -f`. The library has global state, so a lock protects
processes with several instances.
"""

import ctypes
import json
import threading

from shoal.model.errors import FailedPrecondition, Internal

_STATELESS_OUTPUT = 1 << 2
_JSON_OUTPUT = 1 << 4
_lock = threading.Lock()


class Nft:
    """A libnftables context for the network namespace of the thread that creates it."""

    def __init__(self) -> None:
        try:
            self._library = ctypes.CDLL("libnftables.so.1")
        except OSError as error:
            raise FailedPrecondition(
                "libnftables is missing on this host: install nftables"
            ) from error
        self._library.nft_ctx_new.restype = ctypes.c_void_p
        for function in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
            getattr(self._library, function).restype = ctypes.c_char_p
        with _lock:
            self._context = ctypes.c_void_p(self._library.nft_ctx_new(0))
            self._library.nft_ctx_buffer_output(self._context)
            self._library.nft_ctx_buffer_error(self._context)

    def apply(self, text: str) -> None:
        """Run nft commands atomically; raise Internal if they are rejected."""
        self._run(text)

    def chains(self, table: str) -> list[str] | None:
        """Return the names of a table's chains; None if the table does not exist."""
        self._library.nft_ctx_output_set_flags(self._context, _JSON_OUTPUT)
        try:
            listing = json.loads(self._run("list chains inet"))["nftables"]
            tables = json.loads(self._run("list tables inet"))["nftables"]
        finally:
            self._library.nft_ctx_output_set_flags(self._context, 0)
        if not any(entry.get("table", {}).get("name") == table for entry in tables):
            return None
        chains = [entry["chain"] for entry in listing if "chain" in entry]
        return [chain["name"] for chain in chains if chain["table"] == table]

    def has_timeouts(self, table: str, name: str) -> bool:
        """Whether a table has a connection timeout object with this name."""
        try:
            self._run(f"list ct timeout inet {table} {name}")
        except Internal:
            return False
        return True

    def listing(self, table: str) -> str:
        """Return a table as `nft list table` shows it."""
        return self._run(f"list table inet {table}")

    def stateless_listing(self, table: str) -> str:
        """Return a table without the values of its counters; "" if it does not exist."""
        self._library.nft_ctx_output_set_flags(self._context, _STATELESS_OUTPUT)
        try:
            return self.listing(table)
        except Internal:
            return ""
        finally:
            self._library.nft_ctx_output_set_flags(self._context, 0)

    def close(self) -> None:
        with _lock:
            self._library.nft_ctx_free(self._context)

    def _run(self, text: str) -> str:
        with _lock:
            status = self._library.nft_run_cmd_from_buffer(self._context, text.encode())
            output = self._library.nft_ctx_get_output_buffer(self._context) or b""
            error = self._library.nft_ctx_get_error_buffer(self._context) or b""
        if status != 0:
            raise Internal(f"nftables refused a change: {error.decode(errors='replace')}")
        return str(output.decode())
