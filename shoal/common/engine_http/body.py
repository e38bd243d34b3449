"""Decode JSON request bodies as Go does.

Keys are case-insensitive, and unknown ones are ignored. Any other error results in status 400
and a message that names the field.
"""

import base64
import re
from typing import Any

import msgspec

from shoal.common.aio.pacing import in_thread_if_large
from shoal.common.engine_http.base64_text import decode_base64
from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import fold_keys
from shoal.model.validate.limits import first_fault

_NOT_UTF8 = "invalid JSON: the body is not UTF-8"

_SURROGATE = re.compile(rb"\\u[dD][89a-fA-F]")
_DECODER = msgspec.json.Decoder(float_hook=float)  # 1e400 becomes inf, which is rejected
_PIECE_BYTES, _PIECE_DEPTH = 256 << 10, 4
_ONE_LEVEL = msgspec.json.Decoder(dict[str, msgspec.Raw])
_DECODE_ERROR = re.compile(r"JSON is malformed: (.*) \(byte (\d+)\)")
_GO_WORDING = {
    "object keys must be strings": "looking for beginning of object key string",
    "trailing comma in object": "looking for beginning of object key string",
    "expected ':'": "after object key",
    "expected ',' or '}'": "after object key:value pair",
    "expected ',' or ']'": "after array element",
    "invalid character": "looking for beginning of value",
}
"""Maps msgspec's error messages to Go's, which clients display."""
_BASE64_ERROR = re.compile(r"Invalid base64 encoded string - at `\$\.([\w.]+)`")
_VALIDATION_ERROR = re.compile(r"(.*) - at `(?:key in )?\$\.?(.*)`", re.DOTALL)


def check_content_type(content_type: str) -> None:
    """Raise InvalidArgument unless the content type is JSON."""
    if content_type.partition(";")[0].strip().lower() != "application/json":
        raise InvalidArgument(
            f"unsupported Content-Type header ({content_type}): must be 'application/json'"
        )


def decode[T: msgspec.Struct](data: bytes, model: type[T]) -> T:
    """Decode a body as `model`.

    Raises:
        InvalidArgument: it is empty or malformed, has trailing data, or a field has the wrong
            type.
    """
    if not data.strip():
        raise InvalidArgument("invalid JSON: got EOF while reading request body")
    return convert(parse(data), model)


async def decode_paced[T: msgspec.Struct](data: bytes, model: type[T]) -> T:
    """Like `decode`, but without blocking the event loop."""
    return await in_thread_if_large(len(data), lambda: decode(data, model))


def parse(data: bytes) -> object:
    """Decode any JSON; raise InvalidArgument if it is malformed or has trailing data."""
    try:
        return _decode_in_pieces(data, _PIECE_DEPTH)
    except msgspec.DecodeError as error:
        raise InvalidArgument(_describe_decode_error(str(error), data)) from error
    except UnicodeDecodeError as error:
        raise InvalidArgument(_NOT_UTF8) from error
    except RecursionError as error:
        raise InvalidArgument("invalid JSON: it is nested too deeply") from error


def _decode_in_pieces(data: bytes | msgspec.Raw, depth: int) -> object:
    """Decode large JSON piece by piece, so that no call holds the GIL for long."""
    if depth and len(data) > _PIECE_BYTES and memoryview(data)[0] == ord("{"):
        pieces = _ONE_LEVEL.decode(data).items()
        return {key: _decode_in_pieces(piece, depth - 1) for key, piece in pieces}
    return _DECODER.decode(data)


def convert[T: msgspec.Struct](raw: object, model: type[T]) -> T:
    """Convert a decoded body to `model`; keys ignore case, and `null` means `{}`."""
    folded = fold_keys({} if raw is None else raw, model)
    try:
        made = msgspec.convert(folded, model)
    except msgspec.ValidationError as error:
        if (at := _BASE64_ERROR.fullmatch(str(error))) is None:
            raise _validation_error(str(error)) from error
        made = _convert_without_line_breaks(folded, at[1], model)
    if (fault := first_fault(made)) is not None:
        path, message = fault
        raise InvalidArgument(f"invalid JSON: field {path}: {message}", field=path)
    return made


def _convert_without_line_breaks[T: msgspec.Struct](
    folded: Any, path: str, model: type[T]
) -> T:
    """Retry `convert` after normalizing the base64 at `path`, which Go would accept."""
    *way, last = path.split(".")
    holder = folded
    for name in way:
        holder = holder[name]
    try:
        holder[last] = base64.b64encode(decode_base64(holder[last])).decode()
    except InvalidArgument as error:
        raise InvalidArgument(f"invalid JSON: field {path}: {error}", field=path) from error
    return convert(folded, model)


def _describe_decode_error(message: str, data: bytes) -> str:
    if "trailing characters" in message:
        return "unexpected content after JSON"
    if "UTF-8" in message:  # since msgspec 0.23; earlier ones raise UnicodeDecodeError
        return _NOT_UTF8
    if _SURROGATE.search(data) and ("surrogate" in message or "truncated" in message):
        return "invalid JSON: a \\u escape is half of a character (a lone surrogate)"
    if (found := _DECODE_ERROR.fullmatch(message)) is not None and found[1] in _GO_WORDING:
        at = int(found[2])
        what = chr(data[at]) if at < len(data) else ""
        return f"invalid JSON: invalid character '{what}' {_GO_WORDING[found[1]]} (byte {at})"
    return f"invalid JSON: {_in_go_style(message)}"


def _validation_error(message: str) -> InvalidArgument:
    match = _VALIDATION_ERROR.fullmatch(message)
    if match is None:
        return InvalidArgument(f"invalid JSON: {_in_go_style(message)}")
    return InvalidArgument(
        f"invalid JSON: field {match[2]}: {_in_go_style(match[1])}", field=match[2]
    )


def _in_go_style(message: str) -> str:
    return message[:1].lower() + message[1:].replace("`", "").replace(" | null", "")
