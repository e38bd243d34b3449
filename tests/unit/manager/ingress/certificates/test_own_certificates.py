"""User-supplied certificates: from their files, through the API, to ingress nodes."""

import ssl
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)

from manager.ingress.certificates.delivery import certificate_delivery
from manager.ingress.certificates.pem_bundle import read_bundle
from shoal.cli.ingress.certificates import read_pem_files
from shoal.common.pki.certificates import load_chain, load_key, new_csr_pem, new_key_pem
from shoal.model.errors import InvalidArgument
from tests.servers.tls_authority import TlsAuthority
from tests.unit.manager.api.manager_api import manager_api

FORMS: dict[str, Callable[[str], bytes]] = {
    "Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "YAML": lambda text: textwrap.indent(text, "    ").encode(),
    "JSON": lambda text: text.replace("\n", "\\n").encode(),
    "one line": lambda text: text.replace("\n", "").encode(),
    "twice": lambda text: 2 * text.encode(),
    "PKCS 12": lambda text: f"Bag Attributes\n  friendlyName: Büro\n{text}".encode("cp1252"),
}


@pytest.mark.parametrize("form", FORMS)
def test_any_encoding_and_file_order_gives_same_bundle(tmp_path: Path, form: str) -> None:
    authority = TlsAuthority(tmp_path)
    leaf, key = authority.sign("web")
    chain = load_chain(leaf.read_bytes() + authority.file.read_bytes())
    files = authority.file, key, TlsAuthority(tmp_path / "unrelated").file, leaf
    for file in files:
        file.write_bytes(FORMS[form](file.read_text()))
    bundle = read_bundle(read_pem_files([str(file) for file in files]))
    assert (bundle.chain, bundle.names) == (chain, ("127.0.0.1",))
    assert load_key(bundle.key_pem).public_key() == chain[0].public_key()


def test_invalid_bundle_gets_a_specific_error(tmp_path: Path) -> None:
    leaf, key = (file.read_bytes() for file in TlsAuthority(tmp_path).sign("web"))
    locked = [
        load_key(key).private_bytes(Encoding.PEM, form, BestAvailableEncryption(b"secret"))
        for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL)
    ]
    for content, message in (
        (leaf + new_key_pem(), "key does not belong to the certificate"),
        (leaf, "give the key's file as well"),
        (leaf + key + new_key_pem(), "2 private keys"),
        (new_csr_pem(key) + key, "found: CERTIFICATE REQUEST"),
        (leaf[:200] + key, "cut off"),
        (leaf[:100] + leaf[200:] + key, "certificate cannot be read"),
        (leaf + key[:50] + key[90:], "key is damaged"),
        (ssl.PEM_cert_to_DER_cert(leaf.decode()), "not PEM"),
        ((leaf + key).decode().encode("utf-16"), "UTF-8"),
        (leaf * 1000, "larger than 64 KiB"),
        *((leaf + encrypted, "has a passphrase") for encrypted in locked),
    ):
        (tmp_path / "given").write_bytes(content)
        with pytest.raises(InvalidArgument, match=message):
            read_bundle(read_pem_files([str(tmp_path / "given")]))


async def test_certificate_can_be_added_replaced_and_removed(tmp_path: Path) -> None:
    authority = TlsAuthority(tmp_path)
    expired, short, long = (
        {"Pem": read_pem_files([str(file) for file in authority.sign("web", days=days)])}
        for days in (-1, 5, 300)
    )
    async with manager_api(tmp_path) as (manager, client):
        status, body = await client.ask("POST", "/shoal/v1/ingress/certificates", expired)
        assert status == 400
        assert "for 127.0.0.1 expired on" in body["message"]
        _, body = await client.ask("POST", "/shoal/v1/ingress/certificates", short)
        assert "it expires on" in body["Warnings"][0]
        assert "fullchain.pem" in body["Warnings"][1]

        await client.ask("POST", "/shoal/v1/ingress/certificates", long)
        (delivered,) = certificate_delivery(manager.memory, manager.sealer).certificates
        assert delivered.chain in long["Pem"]
        (row,) = await client.get("/shoal/v1/ingress/certificates")
        assert (row["Name"], row["State"], row["Source"]) == ("127.0.0.1", "unused", "own")
        for expected in (204, 404):
            assert (await client.ask("DELETE", "/shoal/v1/ingress/certificates/127.0.0.1"))[
                0
            ] == expected


async def test_ingress_ca_is_created_once_and_differs_from_node_ca(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        root = await client.get("/shoal/v1/ingress/ca")
        assert await client.get("/shoal/v1/ingress/ca") == root
        assert root["Certificate"] != (await client.get("/swarm"))["TLSInfo"]["TrustRoot"]
