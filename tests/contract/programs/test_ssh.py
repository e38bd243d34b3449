"""OpenSSH's options, exit statuses, messages and key formats, against a loopback sshd."""

import subprocess
from contextlib import aclosing
from tempfile import TemporaryFile

import pytest

from manager.automation.git.credentials import (
    expected_fingerprints,
    fingerprint,
    new_deploy_key,
)
from shoal.cli.client.endpoint import find_endpoint
from shoal.cli.client.ssh import SSH_FAILED, SshLogin, for_any_shell
from shoal.cli.git_job.server import scan_host_keys
from shoal.model.git.addresses import Server
from shoal.model.git.jobs import Remote
from tests.integration.client.ssh_server import needs_sshd, ssh_server, write_program
from tests.loopback import free_port

pytestmark = [pytest.mark.root, pytest.mark.slow, needs_sshd]


@pytest.fixture
def url(tmp_path, monkeypatch):
    (tmp_path / "run").mkdir()
    with ssh_server(tmp_path / "run", tmp_path, monkeypatch) as address:
        yield address


@pytest.fixture
def login_to(tmp_path_factory):
    directory = tmp_path_factory.mktemp("ssh")
    environment = {"DOCKER_CONFIG": str(directory)}
    return lambda url: aclosing(SshLogin(find_endpoint(url, "", environment), directory))


def add_options(tmp_path, options):
    """Add options as the user's `~/.ssh/config` would: Shoal's own take precedence."""
    wrapper = tmp_path / "laptop" / "ssh"
    (tmp_path / "config").write_text(options)
    command = wrapper.read_text().splitlines()[1]
    write_program(wrapper, command.replace("-F none", f"-F {tmp_path}/config"))


def output_of(*command):
    return subprocess.check_output(command, text=True).strip()


async def test_login_gives_the_address_status_and_only_the_commands_output(url, login_to):
    async with login_to(url) as login:
        finished = await login.log_in(for_any_shell("echo 'a!'; echo b >&2; exit 7"))
    assert (finished, login.address) == ((7, b"a!\n", "b"), "127.0.0.1")


async def test_commands_share_one_login_that_ends_with_the_block(url, login_to, tmp_path):
    add_options(tmp_path, "RequestTTY force\nRemoteCommand false\nControlMaster no\n")
    async with login_to(url) as login:
        assert (await login.log_in("true")).status == 0
        with TemporaryFile() as errors:
            async with login.start("/bin/cat; exit 3", errors) as process:
                process.writer.write(bytes(range(256)))
                process.writer.write_eof()
                assert await process.reader.read() == bytes(range(256))
                assert await process.wait() == 3
            assert errors.tell() == 0
        assert (tmp_path / "log").read_text().count("Accepted publickey") == 1
    async with login_to(url) as login:
        await login.log_in("true")
    assert (tmp_path / "log").read_text().count("Accepted publickey") == 2


async def test_address_behind_a_proxy_is_the_host_name(url, login_to, tmp_path):
    add_options(tmp_path, "HostName 127.0.0.1\nProxyCommand busybox nc %h %p\n")
    async with login_to(url.replace("127.0.0.1", "alias")) as login:
        assert await login.log_in("true") == (0, b"", "")
    assert login.address == "127.0.0.1"


async def test_failed_login_has_the_status_of_ssh_and_only_its_reason(url, login_to, tmp_path):
    async def reason(address):
        async with login_to(address) as login:
            finished = await login.log_in("true")
        assert (finished.status, login.address) == (SSH_FAILED, "")
        return finished.errors

    add_options(tmp_path, "BatchMode yes\n")
    assert (await reason(f"ssh://127.0.0.1:{free_port()}")).endswith("Connection refused")
    (tmp_path / "key.pub").unlink()  # the authorized keys
    refusal = "root@127.0.0.1: Permission denied (publickey). Load your key with `ssh-add KEY`"
    assert (await reason(url)).startswith(refusal)
    (tmp_path / "known").write_text("")
    assert (await reason(url)).endswith("Host key verification failed.")


@pytest.mark.parametrize("host", ["git.example.com", "ssh.dev.azure.com"])
def test_ssh_keygen_reads_a_deploy_key_and_prints_the_same_fingerprint(tmp_path, host):
    private, public = new_deploy_key("shop", Server("ssh", host, 22))
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    assert output_of("ssh-keygen", "-yf", key).split()[:2] == public.split()[:2]
    key.write_text(public)
    assert expected_fingerprints(output_of("ssh-keygen", "-lf", key)) == {fingerprint(public)}


async def test_scanned_host_keys_match_the_output_of_ssh_keyscan(url, tmp_path):
    own = " ".join((tmp_path / "key.pub").read_text().split()[:2])
    assert (await scan_host_keys(Remote(url=f"{url}/shop.git"))).keys == (own,)
    printed = output_of("ssh-keyscan", f"-p{url.rpartition(':')[2]}", "127.0.0.1")
    assert expected_fingerprints(printed) == {fingerprint(own)}
