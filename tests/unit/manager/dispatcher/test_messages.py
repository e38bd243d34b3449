"""Encodings that sessions share equal the plain ones."""

import pytest

from manager.dispatcher.messages import encode_difference, encoded_port
from proto import types_pb2
from proto.convert import from_message
from shoal.model.assignment import Backend, Difference, IngressPort, IngressSet

PORT = IngressPort(
    protocol="tcp", published=80, backends=(Backend(address="10.0.0.2", port=8),)
)


@pytest.mark.parametrize("ingress", [None, IngressSet(), IngressSet(ports=(PORT, PORT))])
def test_published_ports_survive_shared_encoding(ingress: IngressSet | None) -> None:
    message = types_pb2.Difference()
    encode_difference(Difference(ingress=ingress), message, encoded_port)
    assert from_message(message, Difference) == Difference(ingress=ingress)
