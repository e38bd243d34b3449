"""An HTTP load generator that counts failures, and its wrapper for tests.

`load.py ADDRESS PORT FLOWS PAUSE` sends requests until stdin closes, then prints one JSON
object. Some threads open a connection per request; others reuse one for twenty. Each input line
is a number: it prints a line after that many more responses. It needs only Python, so it runs
in any network namespace. FLOWS is the conntrack file of the namespace that selects backends; it
identifies the backend of a failed request.
"""

import http.client
import json
import re
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self, override

SHORT, LONG, PAUSE, A_REQUEST = 3, 1, 0.01, 5.0
KEPT = 20
PATIENCE = 20.0
UNKNOWN = "?"


class Failure(NamedTuple):
    """A failed request: its start time (`time.monotonic`), error and backend."""

    begun: float
    error: str
    backend: str


class Load:
    """A context manager that generates load on an address.

    Args:
        pid: a process whose network namespace sends the requests; 0 for the current one.
        router: a process in the namespace that selects backends, if it differs.
        pause: seconds between two requests of each thread.
    """

    def __init__(
        self, address: str, port: int, pid: int = 0, router: int = 0, pause: float = PAUSE
    ) -> None:
        flows = f"/proc/{router or pid or 'self'}/net/nf_conntrack"
        self._words = [sys.executable, __file__, address, str(port), flows, str(pause)]
        if pid:
            self._words = ["nsenter", f"--net=/proc/{pid}/ns/net", *self._words]
        self.answered = 0
        self.lost: list[Failure] = []

    @property
    def failures(self) -> dict[str, int]:
        """Return the count of each error."""
        return dict(Counter(failure.error for failure in self.lost))

    def __enter__(self) -> Self:
        self._running = subprocess.Popen(
            self._words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._hear()
        return self

    def await_answers(self, count: int) -> None:
        """Wait for `count` more successful responses."""
        assert self._running.stdin is not None
        self._running.stdin.write(f"{count}\n")
        self._running.stdin.flush()
        self._hear()

    def _hear(self) -> None:
        assert self._running.stdout is not None
        assert self._running.stdout.readline() == "answered\n"

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        told, _ = self._running.communicate(timeout=30)
        found: dict[str, Any] = json.loads(told)
        self.answered = found["answered"]
        self.lost = [Failure(*fields) for fields in found["lost"]]


class _Line(http.client.HTTPConnection):
    """A connection whose source port is known before it connects."""

    source = 0

    @override
    def connect(self) -> None:
        self.sock = socket.socket()
        self.sock.settimeout(A_REQUEST)
        self.sock.bind(("", 0))
        self.source = self.sock.getsockname()[1]
        self.sock.connect((self.host, self.port))


class _Client:
    """One thread's client, with a fixed number of requests per connection."""

    def __init__(self, address: str, port: int, kept: int, flows: str, pause: float) -> None:
        self._address = address
        self._port = port
        self._kept = kept
        self._flows = Path(flows)
        self._pause = pause
        self.answered = 0
        self.lost: list[Failure] = []

    def ask(self, end: threading.Event) -> None:
        """Send requests until `end` is set."""
        while not end.is_set():
            line = _Line(self._address, self._port)
            for _ in range(self._kept):
                kept = self._request(line)
                time.sleep(self._pause)
                if not kept or end.is_set():
                    break
            line.close()

    def _request(self, line: _Line) -> bool:
        """Send one request and return whether the connection can be reused."""
        begun = time.monotonic()
        try:
            line.request("GET", "/", headers={"Connection": "keep-alive"})
            answer = line.getresponse()
            good, kept = answer.status == 200 and answer.read() != b"", not answer.will_close
            why = "" if good else f"empty, or status {answer.status}"
        except (OSError, http.client.HTTPException) as error:
            good, kept, why = False, False, f"{type(error).__name__}: {error}"
        if good:
            self.answered += 1
        else:
            self.lost.append(Failure(begun, why, self._backend(line.source)))
        return kept

    def _backend(self, source: int) -> str:
        """Return the backend that conntrack shows for a source port."""
        wanted = f"dst={self._address} sport={source} dport={self._port} "
        for flow in self._flows.read_text().splitlines():
            if wanted in flow:
                return str(re.findall(r"src=(\S+)", flow)[1])
        return UNKNOWN


def _answered(clients: Sequence[_Client]) -> int:
    return sum(client.answered for client in clients)


def _tell(holds: Callable[[], bool]) -> None:
    """Wait for a condition and print whether it was met in time."""
    deadline = time.monotonic() + PATIENCE
    while not holds() and time.monotonic() < deadline:
        time.sleep(0.01)
    print("answered" if holds() else "not answered", flush=True)  # noqa: T201 - tests read it


def main(address: str, port: int, flows: str, pause: float) -> None:
    """Send requests until stdin closes; print `answered` at first and on demand."""
    end = threading.Event()
    clients = [
        _Client(address, port, 1 if n < SHORT else KEPT, flows, pause)
        for n in range(SHORT + LONG)
    ]
    threads = [threading.Thread(target=client.ask, args=(end,)) for client in clients]
    for thread in threads:
        thread.start()
    _tell(lambda: all(client.answered or client.lost for client in clients))
    for line in sys.stdin:
        wanted = _answered(clients) + int(line)
        _tell(lambda wanted=wanted: _answered(clients) >= wanted)  # type: ignore[misc]
    end.set()
    for thread in threads:
        thread.join()
    answered = _answered(clients)
    lost = [failure for client in clients for failure in client.lost]
    print(json.dumps({"answered": answered, "lost": lost}))  # noqa: T201


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3], float(sys.argv[4]))
