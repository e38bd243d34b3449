"""Text helpers for problem descriptions."""

from collections.abc import Iterable

_NAMED = 3


def listed(names: Iterable[str]) -> str:
    """Format names as `a, b and c`, truncating long lists."""
    words = list(names)
    if len(words) > _NAMED + 1:
        words[_NAMED:] = [f"{len(words) - _NAMED} more"]
    return " and ".join(filter(None, (", ".join(words[:-1]), *words[-1:])))


def sentences(*parts: str) -> str:
    """Join the parts that are not empty, each with a full stop."""
    return " ".join(f"{part.rstrip('. ')}." for part in parts if part)


def capitalized(text: str) -> str:
    """Uppercase the first letter; unlike `str.capitalize`, keep the rest unchanged."""
    return text[:1].upper() + text[1:]


def size(count: int) -> str:
    """Format a byte count for display."""
    if count < 1 << 30:
        return f"{count >> 20} MiB"
    return f"{count / (1 << 30):.1f}".removesuffix(".0") + " GiB"
