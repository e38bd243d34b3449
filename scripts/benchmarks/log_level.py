"""Compare the processor time of `shoal logs --level error` with that of `--grep`.

Both run in the agent's search process on the same log, where one in 1,000 lines with a level
is an error. The time to start that process is left out.
"""

import asyncio
import resource
import tempfile
from pathlib import Path
from typing import Any

from agent.logs.files import LOG
from agent.logs.search.child import start_search
from agent.logs.search.messages import ContainerLog, SearchRequest
from shoal.model.logs.search import MAX_LIMIT, LogSearch

_TIME = "2026-01-01T10:00:00Z"
_FORMATS = {
    "plain": f"{_TIME} LEVEL [worker-3] GET /articles/NUMBER 200 5120 bytes in 21 ms",
    "access": '10.0.0.7 - - [01/Jan/2026:10:00:00 +0000] "GET /a/NUMBER HTTP/1.1" 200 5120',
    "logfmt": f'time={_TIME} level=LEVEL msg="request served" path=/articles/NUMBER',
    "json": f'{{"time":"{_TIME}","level":"LEVEL","path":"/articles/NUMBER","status":200}}',
    "plain_with_the_word": f"{_TIME} LEVEL [worker-3] batch NUMBER done, errors=0",
    "json_with_the_word": f'{{"time":"{_TIME}","level":"LEVEL","id":NUMBER,"error":null}}',
    "no_level_with_the_word": f"{_TIME} worker 3 has finished batch NUMBER with 0 errors",
    "no_level_with_a_colon": "worker 3 has finished batch NUMBER, last error: none",
    "no_level_with_a_class": f"{_TIME} will retry batch NUMBER after TimeoutError: no response",
    "late_level_with_a_colon": "worker 3: LEVEL batch NUMBER done, last error: none",
    "thread_with_capitals": "[worker-3] LEVEL batch NUMBER has left the state FATAL",
    "json_with_a_value": '{"msg":"job NUMBER","status":"error","ms":50,"level":"LEVEL"}',
}


def log_level(lines: int, rounds: int) -> dict[str, Any]:
    """Return, for each format of lines, the microseconds per line and their ratio."""
    figures = {}
    with tempfile.TemporaryDirectory() as directory:

        def seconds(**query: Any) -> float:
            search = LogSearch(**{"after": "0", "whole": True, "limit": MAX_LIMIT, **query})
            return min(_search_seconds(directory, search) for _ in range(rounds))

        _write(Path(directory) / LOG, "", 0)
        start = seconds()
        for name, template in _FORMATS.items():
            _write(Path(directory) / LOG, template, lines)
            grep = seconds(pattern="ERROR", also_as_text=True) - start
            level = seconds(level="error") - start
            figures[name] = {
                "grep_us_a_line": round(grep / lines * 1e6, 2),
                "level_us_a_line": round(level / lines * 1e6, 2),
                "ratio": round(level / grep, 2),
            }
    return figures


def _write(file: Path, template: str, lines: int) -> None:
    with file.open("w") as log:
        for number in range(lines):
            text = template.replace("LEVEL", "INFO" if number % 1000 else "ERROR")
            header = f"2026-01-01T00:00:00.{number:09d}+00:00 stdout F"
            log.write(f"{header} {text.replace('NUMBER', str(number))}\n")


def _search_seconds(directory: str, search: LogSearch) -> float:
    log = ContainerLog("web.1.id", directory, running=False)
    request = SearchRequest(search=search, host="", archive=directory, containers=(log,))

    async def read_all() -> None:
        async with start_search(request) as running:
            while await running.read():
                pass

    before = _children_seconds()
    asyncio.run(read_all())
    return _children_seconds() - before


def _children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
