"""Format counts, lists of names and suggestions for messages. Pure."""

from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime

_UNITS = (("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1))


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


def did_you_mean(
    word: str,
    known: Iterable[str],
    prefix: str = "",
    unless: Callable[[str, str], bool] | None = None,
) -> str:
    """Suggest the closest known word, in any letter case; empty if none is close.

    `unless` gets the word and a candidate, in lower case, and may rule the candidate out.

    >>> did_you_mean("Stauts", ["start", "status"]), did_you_mean("x", ["status"])
    ('did you mean status?', '')
    """
    import difflib  # imported late: it takes 150 kB and only typos need it

    words = {name.lower(): name for name in known}
    typed = word[:80].lower()
    candidates = difflib.get_close_matches(typed, words, cutoff=0.7)
    # Two swapped letters change too much of a short word for difflib.
    swaps = (
        typed[:at] + typed[at + 1] + typed[at] + typed[at + 2 :] for at in range(len(typed) - 1)
    )
    candidates += (swap for swap in swaps if swap in words)
    close = [name for name in candidates if not (unless and unless(typed, name))]
    return f"did you mean {prefix}{words[close[0]]}?" if close else ""


def ago(then: datetime, now: datetime) -> str:
    seconds = int((now - then).total_seconds())
    spans = (
        f"{counted(seconds // size, unit)} ago" for unit, size in _UNITS if seconds >= size
    )
    return next(spans, "just now")


def utc_text(time: datetime) -> str:
    return f"{time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def with_suggestion(sentence: str, word: str, known: Iterable[str]) -> str:
    """Add the closest of the names that the reader may see to an error about an unknown one.

    >>> with_suggestion("no service wbe", "wbe", ["web"]), with_suggestion("no x", "x", ["web"])
    ('no service wbe; did you mean web?', 'no x')
    """
    names = list(known)
    return with_hint(sentence, "" if word in names else did_you_mean(word, names))


def with_hint(sentence: str, hint: str) -> str:
    """Add a question of `did_you_mean` to an error, unless it ends with one already.

    >>> with_hint(with_hint("no app wbe.", "did you mean web?"), "did you mean shop/web?")
    'no app wbe; did you mean web?'
    """
    if not hint or sentence.endswith("?"):
        return sentence
    return f"{sentence.removesuffix('.')}; {hint}"


def no_break_space_hint(text: str) -> str:
    """Return an error message hint if the text has a no-break space, else ""."""
    return " (it has a no-break space, which only looks like a blank)" * ("\u00a0" in text)
