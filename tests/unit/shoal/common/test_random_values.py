"""Random IDs."""

import re

from shoal.common.random_values import new_hex_id


def test_short_form_of_an_id_is_never_a_number():
    ids = [new_hex_id() for _ in range(10_000)]  # about 35 of these would be
    assert all(re.fullmatch("[0-9a-f]{64}", found) for found in ids)
    assert [found for found in ids if found[:12].isdecimal()] == []
