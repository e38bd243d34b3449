"""Splits a stream's chunks into lines."""


class LineBuffer:
    r"""Holds the start of a line until its end arrives. A long line is searched only once.

    >>> buffer = LineBuffer()
    >>> [buffer.feed(chunk) for chunk in (b"a\nb", b"c", b"d\n\ne")], buffer.unfinished_bytes
    ([[b'a'], [], [b'bcd', b'']], 1)
    """

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self.unfinished_bytes = 0

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that the chunk completes, without their line breaks."""
        *lines, rest = chunk.split(b"\n")
        if lines:
            lines[0] = b"".join((*self._parts, lines[0]))
            self._parts, self.unfinished_bytes = [], 0
        self._parts.append(rest)
        self.unfinished_bytes += len(rest)
        return lines
