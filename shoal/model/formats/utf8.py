"""Reads the text files that users have written, with errors that name file and cause. Pure."""

from shoal.model.errors import InvalidArgument


def decode_file(content: bytes, name: str, errors: str = "strict") -> str:
    """Decode a file, or raise InvalidArgument with its `name`.

    `errors` is "replace" for files in which Docker accepts invalid bytes.
    """
    return checked_text(decode_value(content, name, errors), name)


def decode_value(content: bytes, name: str, errors: str = "strict") -> str:
    """Decode a value, in which a null byte or a CR stands for itself."""
    try:
        return content.decode("utf-8-sig", errors)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise InvalidArgument(
            f"{name} is not UTF-8 text: line {line} has the byte"
            f" 0x{error.object[error.start]:02X}. Save it as UTF-8"
        ) from error


def checked_text(text: str, name: str) -> str:
    """Refuse text that would be misread in silence, such as a UTF-16 `.dockerignore`."""
    if "\0" in text:
        raise InvalidArgument(
            f"{name} is not UTF-8 text: it has null bytes, as UTF-16 has. Save it as UTF-8"
        )
    if "\n" not in text and "\r" in text.rstrip():
        raise InvalidArgument(f"{name} ends its lines with CR alone. Save it with LF or CRLF")
    return text
