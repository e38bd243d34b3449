"""Length-prefixed framing of client input between nodes."""

from hypothesis import given
from hypothesis import strategies as st

from shoal.common.engine_http.hop import LengthPrefixDecoder, length_prefixed


@given(st.lists(st.binary(min_size=1, max_size=50)), st.integers(1, 7))
def test_frames_round_trip_however_they_are_split(said: list[bytes], cut: int) -> None:
    sent = b"".join(length_prefixed(data) for data in said) + length_prefixed(b"")
    unpacker, heard = LengthPrefixDecoder(), []
    for at in range(0, len(sent), cut):
        heard += list(unpacker.feed(sent[at : at + cut]))
    assert b"".join(heard) == b"".join(said)
    assert heard.count(b"") == 1
    assert heard[-1] == b""
