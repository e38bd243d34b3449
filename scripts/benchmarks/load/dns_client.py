"""Send DNS queries without a pause: `dns_client.py SECONDS FLOWS NAME...`.

Runs in a container's network namespace and needs only Python. Each flow is a socket that sends
the next query as soon as the last was answered. Prints a JSON object: the number of queries
answered with an address, the number of others, and median and 99th percentile of the times in
microseconds.
"""

import itertools
import json
import selectors
import socket
import sys
import time

SERVER = ("127.0.0.11", 53)
TIMEOUT = 1.0


def query(number: int, name: str) -> bytes:
    """Return a query for the IPv4 address of a name."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    head = number.to_bytes(2, "big") + b"\1\0\0\1\0\0\0\0\0\0"
    return head + labels + b"\0\0\1\0\1"


def is_answer(asked: bytes, answer: bytes) -> bool:
    """Whether this is the query's answer, without an error and with a record."""
    return answer[:2] == asked[:2] and answer[3] & 15 == 0 and answer[6:8] != b"\0\0"


def main(seconds: float, flows: int, names: list[str]) -> None:
    """Send queries for this many seconds."""
    ready = selectors.DefaultSelector()
    wanted = itertools.cycle(names)
    numbers = itertools.count()
    waiting: dict[socket.socket, tuple[float, bytes]] = {}
    times, failed = [], 0

    def ask(flow: socket.socket) -> None:
        asked = query(next(numbers) % 65536, next(wanted))
        waiting[flow] = (time.perf_counter(), asked)
        flow.send(asked)

    for _ in range(flows):
        flow = socket.socket(type=socket.SOCK_DGRAM)
        flow.connect(SERVER)
        ready.register(flow, selectors.EVENT_READ, flow)
        ask(flow)
    end = time.perf_counter() + seconds
    while (now := time.perf_counter()) < end:
        for key, _ in ready.select(TIMEOUT):
            answer = key.data.recv(512)
            began, asked = waiting[key.data]
            if is_answer(asked, answer):
                times.append(time.perf_counter() - began)
            else:
                failed += 1
            ask(key.data)
        for flow in [
            stalled for stalled, (began, _) in waiting.items() if now - began > TIMEOUT
        ]:
            failed += 1
            ask(flow)
    times.sort()
    result = {
        "answered": len(times),
        "failed": failed,
        "p50_us": round(times[len(times) // 2] * 1e6, 1),
        "p99_us": round(times[int(len(times) * 0.99)] * 1e6, 1),
    }
    print(json.dumps(result))


main(float(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
