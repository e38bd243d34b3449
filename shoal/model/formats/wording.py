"""Format counts and lists of names for messages. Pure."""

from collections.abc import Sequence


def counted(number: int, noun: str) -> str:
    """Return a number with its noun.

    >>> counted(1, "node"), counted(2, "node")
    ('1 node', '2 nodes')
    """
    return f"{number} {noun}{'' if number == 1 else 's'}"


def first_names(names: Sequence[str], limit: int, total: int | None = None) -> str:
    """Join at most `limit` names and count the rest. Pass `total` if `names` is incomplete.

    >>> first_names("ab", 2), first_names("abc", 2), first_names("a", 2, total=9)
    ('a, b', 'a, b and 1 more', 'a and 8 more')
    """
    shown = names[:limit]
    rest = (len(names) if total is None else total) - len(shown)
    return ", ".join(shown) + (f" and {rest} more" if rest > 0 else "")
