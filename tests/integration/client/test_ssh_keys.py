"""`-i KEY` and the keys that are saved for later commands, against a real sshd."""

import argparse
import os
import shutil
import subprocess

import pytest

from shoal.cli.client.command import connect
from shoal.cli.client.endpoint import ssh_endpoint
from shoal.cli.client.remote_host import open_hosts
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, edit_clusters
from shoal.cli.client.ssh_keys import add_key_argument
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.integration.client import test_transports
from tests.integration.client.ssh_server import needs_sshd, ssh_server, write_program
from tests.polling import eventually

pytestmark = [pytest.mark.root, needs_sshd]
api, router = test_transports.api, test_transports.router


@pytest.fixture
def url(api, tmp_path, monkeypatch):
    """Return the URL of an sshd whose key, `tmp_path/key`, ssh does not know."""
    ssh = f"{shutil.which('ssh')} -F {tmp_path}/config"
    (tmp_path / "config").write_text(
        f"UserKnownHostsFile {tmp_path}/known\nIdentityFile none\n"
    )
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "agent"))
    with ssh_server(api.parents[1], tmp_path, monkeypatch) as address:
        write_program(tmp_path / "laptop/ssh", f'exec {ssh} -oBatchMode=yes "$@"')
        yield address


@pytest.fixture
def agent(url, tmp_path):
    """Run an empty agent; return a function that adds a key to it."""
    command = ["ssh-agent", "-D", "-a", tmp_path / "agent"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            eventually((tmp_path / "agent").exists)
            yield lambda key: subprocess.run(["ssh-add", "-q", key], check=True)
        finally:
            process.terminate()


def new_key(path):
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", path], check=True)
    return path


def set_passphrase(key):
    subprocess.run(["ssh-keygen", "-qp", "-P", "", "-N", "passphrase", "-f", key], check=True)


def flag(text):
    parser = argparse.ArgumentParser(exit_on_error=False)
    add_key_argument(parser)
    return parser.parse_args(["-i", str(text)]).identity_file


async def log_in(url, key=None):
    async with connect(ssh_endpoint(url, key and flag(key))) as client:
        assert await client.call("POST", "/echo", list, body=b"a", query={"q": "c"}) == ["c", 1]


async def test_key_serves_later_commands_in_another_directory(url, tmp_path, monkeypatch):
    name = "my keys/it's 100%d #1 ä.pem"
    (tmp_path / "my keys").mkdir()
    shutil.copy(tmp_path / "key", tmp_path / name)
    monkeypatch.chdir(tmp_path)
    async with open_hosts([url], flag(name)) as (host,):
        assert host.is_root
    monkeypatch.chdir("/")
    await log_in(url)


@pytest.mark.slow
async def test_refused_login_names_the_key_and_both_remedies(url, tmp_path):
    with pytest.raises(Unavailable, match=r"(?s)Permission denied.*ssh-add KEY.*-i KEY"):
        await log_in(url)
    with pytest.raises(FailedPrecondition, match=r"(?s)the key \S+/other.*ssh-add KEY.*-i KEY"):
        async with open_hosts([url], flag(new_key(tmp_path / "other"))):
            pass
    assert not (tmp_path / "shoal/clusters.json").exists()


@pytest.mark.slow
async def test_key_works_beside_an_agent_with_many_keys(url, agent, tmp_path):
    for number in range(7):
        agent(new_key(tmp_path / f"other{number}"))
    with pytest.raises(Unavailable, match=r"(?s)Too many authentication failures.*-i KEY"):
        await log_in(url)
    await log_in(url, tmp_path / "key")


@pytest.mark.slow
async def test_key_with_a_passphrase_works_through_the_agent(url, agent, tmp_path):
    locked = shutil.copy(tmp_path / "key", tmp_path / "locked")
    set_passphrase(locked)
    with pytest.raises(Unavailable, match="passphrase needs `ssh-add`"):
        await log_in(url, locked)
    agent(tmp_path / "key")
    await log_in(url, locked)


@pytest.mark.slow
async def test_agent_serves_once_the_saved_key_is_gone_or_refused(url, agent, tmp_path):
    copy = shutil.copy(tmp_path / "key", tmp_path / "copy")
    await log_in(url, copy)
    copy.unlink()
    with pytest.raises(Unavailable, match="copy no longer exists"):
        await log_in(url)
    agent(tmp_path / "key")
    new_key(copy)
    await log_in(url)
    assert "copy" not in (tmp_path / "shoal/clusters.json").read_text()


@pytest.mark.slow
async def test_learned_manager_gets_the_key_of_its_cluster(url, tmp_path):
    with edit_clusters() as saved:
        lost, learned = SavedNode(node_id="a", url="ssh://a"), SavedNode(node_id="b", url=url)
        saved.clusters.append(SavedCluster(name="prod", nodes=[lost], learned=[learned]))
        saved.identity_files["a"] = str(tmp_path / "key")
    await log_in(url)


def test_flag_expands_a_tilde_and_takes_the_private_key_of_a_pair(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    key = new_key(tmp_path / "key")
    assert flag("~/key") == flag(f"{key}.pub") == str(key)
    key.unlink()
    assert flag("~/key.pub") == f"{key}.pub"


def test_flag_refuses_a_file_that_ssh_would_ignore(tmp_path):
    os.chmod(new_key(tmp_path / "open key"), 0o644)
    for name, reason in {
        "open key": "chmod 600 '.*/open key'",
        "missing": "No such file",
        ".": "not a file",
        "${HOME}": "rename the file",
    }.items():
        with pytest.raises(argparse.ArgumentError, match=reason):
            flag(tmp_path / name)
