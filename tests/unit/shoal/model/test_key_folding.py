"""Key folding depends on the version of Python, so `tests/machine` also runs this."""

from typing import Annotated, Literal

import msgspec

from shoal.model.formats.json_names import fold_keys


class Inner(msgspec.Struct):
    name: str


class Outer(msgspec.Struct):
    size: Annotated[int, msgspec.Meta(ge=0)]
    items: Annotated[list[Inner], msgspec.Meta(max_length=1)]
    mode: Literal["a"]


def test_annotated_fields_are_folded_like_their_types() -> None:
    folded = fold_keys({"SIZE": 1, "Items": [{"NAME": "x"}], "Mode": "a"}, Outer)
    assert folded == {"size": 1, "items": [{"name": "x"}], "mode": "a"}
