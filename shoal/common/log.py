"""Set up logging: structlog, and Python's standard logging, which grpc and aiohttp use.

Each program calls `set_up_logging` first. All other code uses `structlog.get_logger(__name__)`,
binds fields with `structlog.contextvars` where a loop begins, and logs fixed texts with fields.
"""

import logging
import sys
from collections.abc import Sequence
from typing import Any, TextIO, override

# structlog imports these if they are installed. That would cost over 3 MB for coloured
# tracebacks and green threads, which are not used here.
_HIDDEN = {"rich", "greenlet"} - sys.modules.keys()
for _name in _HIDDEN:
    sys.modules[_name] = None  # type: ignore[assignment]
import structlog  # noqa: E402 - see above
from structlog.typing import Processor  # noqa: E402

for _name in _HIDDEN:
    del sys.modules[_name]

_TRACEBACKS = structlog.tracebacks.ExceptionDictTransformer(show_locals=False)
"""Tracebacks without local variables, which may contain keys, tokens and secrets."""

_QUIET_LOGGERS = ("aiohttp.access", "asyncio", "grpc", "grpc._cython")


class _RepeatedErrors(logging.Filter):
    """Passes a message with the same text once a second.

    While `accept` fails for lack of descriptors or memory, asyncio logs a traceback for each
    place in the listener's backlog, which would fill the disk and block the event loop.
    """

    _last: tuple[object, int] | None = None

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        before, self._last = self._last, (record.msg, int(record.created))
        return self._last != before


class _Handler(logging.StreamHandler[TextIO]):
    """Also writes structlog's events, for which a `LogRecord` would double the cost."""

    rendering: Sequence[Processor] = ()

    def write_event(self, event: Any) -> None:
        self.acquire()
        try:
            for step in self.rendering:
                event = step(None, "", event)
            self.stream.write(f"{event}\n")
            self.flush()
        except Exception:  # noqa: BLE001 - as in `emit`: a log line must not fail its caller
            self.handleError(logging.makeLogRecord({"msg": event}))
        finally:
            self.release()


_HANDLER = _Handler()
"""There is only one, because a forked program inherits the loggers that were used."""


class _Logger:
    """What structlog calls with a processed event."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.info = self.warning = self.error = self.critical = _HANDLER.write_event


def set_up_logging(
    program: str, *, as_json: bool | None = None, stream: TextIO | None = None
) -> None:
    """Write all logs to `stream` (stderr): JSON lines, or aligned text on a terminal.

    `as_json` overrides that choice. May be called again: a forked program sets its own name.
    """
    out = stream if stream is not None else sys.stderr
    json_lines = not out.isatty() if as_json is None else as_json
    shared: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.StackInfoRenderer(),
    ]
    structlog.configure(
        processors=[*shared, lambda _logger, _method, event: ((event,), {})],
        logger_factory=lambda name=program: _Logger(name),
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        cache_logger_on_first_use=True,
    )
    _HANDLER.stream = out
    _HANDLER.rendering = [_add_program_name(program), *_renderers(json_lines)]
    _HANDLER.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_HANDLER.rendering,
            ],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [_HANDLER]
    root.setLevel(logging.INFO)
    for name in _QUIET_LOGGERS:
        logging.getLogger(name).setLevel(logging.WARNING)
    logging.getLogger("asyncio").filters[:] = [_RepeatedErrors()]


def _renderers(json_lines: bool) -> list[Processor]:
    if json_lines:
        return [
            structlog.processors.ExceptionRenderer(_TRACEBACKS),
            structlog.processors.JSONRenderer(ensure_ascii=False, default=str),
        ]
    plain = structlog.dev.plain_traceback
    return [structlog.dev.ConsoleRenderer(colors=False, exception_formatter=plain)]


def _add_program_name(program: str) -> Processor:
    def add(
        _logger: object, _method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        event["program"] = program
        return event

    return add
