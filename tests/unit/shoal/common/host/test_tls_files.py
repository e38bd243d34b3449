"""TLS certificate files: errors name the file that is wrong."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import structlog

from agent.api.listeners.tcp_access import Certificates
from shoal.cli.doctor import remote_access
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.common.clock import SystemClock
from shoal.common.host.config import HostConfig
from shoal.common.host.tls_files import read_tls_files
from shoal.model.errors import InvalidArgument
from tests.servers.tls_authority import TlsAuthority


@pytest.fixture
def authority(tmp_path: Path) -> TlsAuthority:
    return TlsAuthority(tmp_path)


@pytest.fixture
def config(authority: TlsAuthority) -> HostConfig:
    certificate, key = authority.sign("server", days=90)
    return HostConfig(
        hosts=("tcp://127.0.0.1",),
        tlscacert=str(authority.file),
        tlscert=str(certificate),
        tlskey=str(key),
    )


def _encrypted(key: Path) -> None:
    words = ("openssl", "pkey", "-aes256", "-passout", "pass:x", "-in", str(key))
    key.write_bytes(subprocess.run(words, check=True, capture_output=True).stdout)


@pytest.mark.parametrize(
    ("setting", "spoil", "sentence"),
    [
        ("tlscacert", Path.unlink, r"tlscacert .*ca.pem cannot be read: No such file"),
        (
            "tlscert",
            lambda f: f.write_text("oops"),
            r"tlscert .*server.pem holds no certificate",
        ),
        (
            "tlskey",
            lambda f: f.write_text("oops"),
            r"tlskey .*-key.pem holds no private key in P",
        ),
        ("tlskey", _encrypted, r"tlskey .*-key.pem has a passphrase.*openssl pkey -in /"),
        (
            "tlskey",
            lambda f: f.write_bytes(TlsAuthority(f.parent / "b").sign("b")[1].read_bytes()),
            r"tlskey .*-key.pem is not the key of the \(first\) certificate in tlscert .*r.pem",
        ),
    ],
)
def test_error_names_the_invalid_file(
    config: HostConfig, setting: str, spoil: Callable[[Path], object], sentence: str
) -> None:
    spoil(Path(getattr(config, setting)))
    with pytest.raises(InvalidArgument, match=sentence):
        read_tls_files(config).context()
    (found,) = remote_access.certificates(CheckedHost(config=config))
    assert found.level is Level.PROBLEM


def test_repr_does_not_contain_the_key(config: HostConfig) -> None:
    files = read_tls_files(config)
    assert repr(files) == f"tlscert {config.tlscert}"


def test_files_with_bom_and_crlf_are_read(config: HostConfig) -> None:
    for path in map(Path, config.tls_files.values()):
        path.write_bytes(path.read_text().replace("\n", "\r\n").encode("utf-8-sig"))
    read_tls_files(config).context()


def test_doctor_reports_readable_key_and_expiring_certificate(
    config: HostConfig, authority: TlsAuthority
) -> None:
    def levels() -> list[str]:
        return [
            finding.level for finding in remote_access.certificates(CheckedHost(config=config))
        ]

    assert levels() == ["problem", "ok", "ok"]  # others can read the key
    Path(config.tlskey).chmod(0o600)
    assert levels() == ["ok", "ok", "ok"]
    authority.sign("server", days=3)
    assert levels() == ["ok", "ok", "warning"]
    authority.sign("server", days=-1)
    assert levels() == ["ok", "ok", "problem"]


def test_expired_certificate_is_logged_at_startup(
    config: HostConfig, authority: TlsAuthority
) -> None:
    authority.sign("server", days=-1)
    with structlog.testing.capture_logs() as said:
        Certificates(config, SystemClock()).context()
    assert "server.pem expired at" in said[0]["reason"]
