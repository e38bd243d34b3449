"""Values of `--chmod`."""

import pytest

from shoal.model.dockerfile.file_modes import parse_file_mode
from shoal.model.errors import InvalidArgument

_FILE, _DIRECTORY = 0o100000, 0o040000


@pytest.mark.parametrize(
    ("text", "before", "after"),
    [
        ("644", _FILE | 0o777, 0o644),
        ("0", _DIRECTORY | 0o777, 0),
        ("07755", _FILE, 0o7755),
        ("+x", _FILE | 0o644, 0o755),
        ("go-w", _FILE | 0o666, 0o644),
        ("u=rw,g=r,o=r", _FILE | 0o7777, 0o1644),
        ("u=rwX,go=rX", _FILE | 0o600, 0o644),
        ("u=rwX,go=rX", _FILE | 0o700, 0o755),
        ("u=rwX,go=rX", _DIRECTORY | 0o600, 0o755),
        ("g=u", _FILE | 0o741, 0o771),
        ("go=u-w", _FILE | 0o700, 0o755),
        ("g+s,u+s", _FILE | 0o755, 0o6755),
        ("+t", _DIRECTORY | 0o777, 0o1777),
        ("o+t", _DIRECTORY | 0o777, 0o777),
        ("a=", _FILE | 0o777, 0),
    ],
)
def test_octal_and_symbolic_modes_are_applied(text: str, before: int, after: int) -> None:
    assert oct(parse_file_mode(text).applied_to(before)) == oct(before & ~0o7777 | after)


@pytest.mark.parametrize(
    "text", ["", "64a", "10000", "x", "u", "+x,", "u=q", "+x," * 100 + "+x"]
)
def test_invalid_mode_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid chmod parameter"):
        parse_file_mode(text)
