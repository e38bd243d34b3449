"""HTTP/2's frames and header blocks."""

import hpack

from manager.store.channel.frames import DATA, HEADERS, PING, HeaderDecoder, frame, split_frames


def test_frames_can_be_split_at_any_byte() -> None:
    sent = [(DATA, 1, 3, b"abc"), (DATA, 0, 5, b""), (PING, 0, 0, bytes(8))]
    data = b"".join(frame(*fields) for fields in sent)
    for cut in range(len(data)):
        first, rest = split_frames(data[:cut])
        second, rest = split_frames(rest + data[cut:])
        assert (first + second, rest) == (sent, b"")


def test_padding_and_priority_are_stripped_from_payload() -> None:
    found, _ = split_frames(frame(HEADERS, 0x28, 1, b"\x02" + bytes(5) + b"block" + bytes(2)))
    assert found[0][3] == b"block"


def test_identical_header_block_decodes_differently_after_table_update() -> None:
    encoder, decoder = hpack.Encoder(), HeaderDecoder()
    sent = [{"grpc-status": status} for status in "00550"]
    blocks = [encoder.encode(headers.items()) for headers in sent]
    assert blocks[1] == blocks[3]
    assert [decoder.decode(block) for block in blocks] == sent
