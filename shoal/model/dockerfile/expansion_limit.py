"""Limits total variable expansion in a Dockerfile, which could grow exponentially."""

from collections.abc import Mapping

from shoal.model.dockerfile import words
from shoal.model.errors import InvalidArgument

_MAX_GROWTH = 8 << 20


class Expander:
    """Wraps the expansion functions in `words`, counting the characters that they add.

    Its methods raise `InvalidArgument` once the limit is exceeded.
    """

    def __init__(self) -> None:
        self._growth = 0

    def expand(self, text: str, variables: Mapping[str, str], escape: str) -> str:
        """As `words.expand`."""
        result = words.expand(text, variables, escape)
        self._count(len(result) - len(text))
        return result

    def expand_words(self, text: str, variables: Mapping[str, str], escape: str) -> list[str]:
        """As `words.expand_words`."""
        result = words.expand_words(text, variables, escape)
        self._count(sum(map(len, result)) - len(text))
        return result

    def expand_document(self, text: str, variables: Mapping[str, str]) -> str:
        """As `words.expand_document`."""
        result = words.expand_document(text, variables)
        self._count(len(result) - len(text))
        return result

    def _count(self, growth: int) -> None:
        self._growth += max(growth, 0)
        if self._growth > _MAX_GROWTH:
            raise InvalidArgument(
                f"variables expand to more than {_MAX_GROWTH >> 20} MiB in this Dockerfile: put"
                " large values into files, and COPY or mount them"
            )
