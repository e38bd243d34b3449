"""DNS messages compared with those of another implementation, dnslib."""

import struct

import dnslib
import pytest
from hypothesis import given
from hypothesis import strategies as st

from shoal.model.dns import messages

label = st.text("abcXYZ019-_", min_size=1, max_size=20)
name = st.lists(label, min_size=1, max_size=6).map(".".join)
v4 = st.binary(min_size=4, max_size=4)
v6 = st.binary(min_size=16, max_size=16)


def asked(qname: str, qtype: int = messages.A, size: int = 0) -> bytes:
    made = dnslib.DNSRecord(
        dnslib.DNSHeader(id=0x1234, qr=0, rd=1),
        q=dnslib.DNSQuestion(dnslib.DNSLabel(qname), qtype),
    )
    if size:
        made.add_ar(dnslib.EDNS0(udp_len=size))
    return bytes(made.pack())


@given(name, st.sampled_from([1, 12, 28, 33, 65, 255]), st.sampled_from([0, 512, 1232, 65000]))
def test_queries_from_dnslib_are_parsed(qname: str, qtype: int, size: int) -> None:
    query = messages.parse(asked(qname, qtype, size))
    assert (query.name, query.type, query.qclass) == (qname.lower(), qtype, messages.IN)
    assert query.size == size
    assert query.max_size == min(max(size, 512), 4096)
    assert messages.opcode(query) == 0


@given(name, st.lists(v4, max_size=60), st.sampled_from([0, 512, 1232]))
def test_a_responses_parse_in_dnslib_and_truncate_to_fit(
    qname: str, found: list[bytes], size: int
) -> None:
    query = messages.parse(asked(qname, messages.A, size))
    raw = messages.addresses(query, b"\x12\x34", found, query.max_size)
    answer = dnslib.DNSRecord.parse(raw)
    assert answer.header.id == 0x1234
    assert answer.header.qr == answer.header.ra == answer.header.rd == 1
    assert str(answer.q.qname).rstrip(".") == qname
    got = [bytes(rr.rdata.data) for rr in answer.rr]
    assert got == found[: len(got)]
    assert bool(answer.header.tc) == (len(got) < len(found))
    assert len(raw) <= query.max_size
    if answer.header.tc:
        assert len(raw) + 16 > query.max_size
    assert [rr.rtype for rr in answer.ar] == ([messages.OPT] if size else [])


@given(name, st.lists(v6, max_size=5))
def test_aaaa_responses_parse_in_dnslib(qname: str, found: list[bytes]) -> None:
    query = messages.parse(asked(qname, messages.AAAA))
    answer = dnslib.DNSRecord.parse(messages.addresses(query, b"\x12\x34", found, 4096))
    assert [bytes(rr.rdata.data) for rr in answer.rr] == found
    assert all(
        (rr.rtype, rr.ttl, rr.rclass) == (messages.AAAA, messages.TTL, 1) for rr in answer.rr
    )


@given(name, name, v4, v6, st.integers(0, 65535))
def test_ptr_and_srv_responses_parse_in_dnslib(
    qname: str, target: str, four: bytes, six: bytes, port: int
) -> None:
    query = messages.parse(asked(qname, messages.PTR))
    answer = dnslib.DNSRecord.parse(messages.pointer(query, b"\x12\x34", target, 4096))
    assert str(answer.rr[0].rdata.label).rstrip(".") == target
    query = messages.parse(asked(qname, messages.SRV, 4096))
    found = [messages.SrvRecord(port, target, (four, six))]
    answer = dnslib.DNSRecord.parse(messages.services(query, b"\x12\x34", found, 4096))
    assert (answer.rr[0].rdata.port, str(answer.rr[0].rdata.target).rstrip(".")) == (
        port,
        target,
    )
    extra = answer.ar[:2]
    assert [str(rr.rname).rstrip(".") for rr in extra] == [target] * 2
    assert [bytes(rr.rdata.data) for rr in extra] == [four, six]


def test_additional_records_are_dropped_first_when_too_large() -> None:
    query = messages.parse(asked("_http._tcp.web", messages.SRV))
    found = [messages.SrvRecord(80, f"task-{n}.net", (bytes(4),)) for n in range(12)]
    answer = dnslib.DNSRecord.parse(messages.services(query, b"\x12\x34", found, 512))
    assert (len(answer.rr), len(answer.ar), answer.header.tc) == (12, 0, 0)


@given(st.binary(max_size=80))
def test_random_bytes_are_malformed_or_a_valid_query(noise: bytes) -> None:
    try:
        query = messages.parse(noise)
    except messages.Malformed:
        answer = messages.malformed(noise)
        assert answer is None or dnslib.DNSRecord.parse(answer).header.rcode == 1
    else:
        assert noise[12 : 12 + len(query.question)] == query.question


@given(name, st.integers(1, 40))
def test_truncated_query_is_malformed(qname: str, cut: int) -> None:
    whole = asked(qname, messages.A, 1232)
    with pytest.raises(messages.Malformed):
        messages.parse(whole[: max(0, len(whole) - cut)])


def test_response_is_not_accepted_as_a_query() -> None:
    answer = b"\0\1\x80\0" + struct.pack(">4H", 1, 0, 0, 0) + b"\0\0\1\0\1"
    with pytest.raises(messages.Malformed):
        messages.parse(answer)
    assert messages.malformed(answer) is None


def test_unknown_edns_version_gets_badvers() -> None:
    made = dnslib.DNSRecord.question("web")
    made.add_ar(dnslib.EDNS0(udp_len=1232, version=1))
    raw = bytes(made.pack())
    answer = dnslib.DNSRecord.parse(messages.bad_version(messages.parse(raw), raw[:2]))
    assert answer.ar[0].rtype == messages.OPT
    assert answer.ar[0].ttl >> 24 == 1  # BADVERS is 16


@given(v4, v6)
def test_reverse_names_convert_to_addresses(four: bytes, six: bytes) -> None:
    from ipaddress import ip_address

    assert messages.address_of(ip_address(four).reverse_pointer) == four
    assert messages.address_of(ip_address(six).reverse_pointer) == six


@pytest.mark.parametrize(
    "wrong",
    [
        "1.2.3.in-addr.arpa",
        "x.2.3.4.in-addr.arpa",
        "256.1.1.1.in-addr.arpa",
        "1.ip6.arpa",
        "web",
    ],
)
def test_invalid_reverse_names_have_no_address(wrong: str) -> None:
    assert messages.address_of(wrong) is None


def test_upstream_response_is_matched_to_its_query() -> None:
    raw = asked("Example.com", messages.A)
    query = messages.parse(raw)
    reply = dnslib.DNSRecord.parse(raw).reply()
    reply.add_answer(*dnslib.RR.fromZone("Example.com 60 A 192.0.2.1"))
    response = bytes(reply.pack())
    assert messages.is_answer_to(response, query, b"\x12\x34")
    assert not messages.is_answer_to(response, query, b"\x12\x35")
    assert not messages.is_answer_to(raw, query, b"\x12\x34")
    other = messages.parse(asked("example.org"))
    assert not messages.is_answer_to(response, other, b"\x12\x34")
    short = dnslib.DNSRecord.parse(messages.truncated(response, query))
    assert short.header.tc == 1
    assert not short.rr
    assert messages.is_truncated(bytes(short.pack()))
