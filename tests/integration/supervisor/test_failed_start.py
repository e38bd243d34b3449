"""A supervisor that cannot start answers the clients on the socket that systemd keeps."""

import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import shoal

SHOAL = (sys.executable, "-P", "-m", "shoal.cli")
_AS_SYSTEMD = 'LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=listening-1 exec "$@" 3<&0 </dev/null'


@contextmanager
def kept_socket(directory: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(directory / "docker.sock"))
        listener.listen()
        yield listener


def damage_installation(directory: Path, file: str, content: bytes) -> None:
    shutil.copytree(Path(shoal.__file__).parent, directory / "shoal")
    (directory / "shoal" / file).write_bytes(content)


def start_host(directory: Path, listener: socket.socket) -> str:
    """Run a supervisor that fails, with the modules in `directory`; return its log."""
    places = ("--state", directory / "state", "--run", directory)
    done = subprocess.run(
        ("sh", "-c", _AS_SYSTEMD, "sh", *SHOAL, "host", *places),
        stdin=listener,
        env={"PYTHONPATH": str(directory)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    return done.stderr


def answer_to_waiting_client(directory: Path) -> str:
    with kept_socket(directory) as listener, socket.socket(socket.AF_UNIX) as client:
        client.connect(listener.getsockname())
        client.sendall(b"GET /_ping HTTP/1.1\r\n\r\n")
        assert start_host(directory, listener)
        client.settimeout(1)
        return client.makefile().read()


def test_client_gets_the_error_of_a_failed_start(tmp_path: Path) -> None:
    (tmp_path / "state").touch()
    answer = answer_to_waiting_client(tmp_path)
    assert " 503 " in answer
    assert f"Shoal cannot start: cannot create {tmp_path}/state" in answer


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "content", "cause"),
    [
        ("cli/__main__.py", b"def (", "SyntaxError"),
        ("supervisor/command.py", b"", "add_arguments"),
        ("supervisor/error_responder.py", b"\0\0", "null bytes"),
    ],
)
def test_client_gets_the_error_of_a_damaged_module(tmp_path: Path, file, content, cause):
    damage_installation(tmp_path, file, content)
    answer = answer_to_waiting_client(tmp_path)
    assert " 503 " in answer
    assert cause in answer
    assert "journalctl -u shoal" in answer


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["ps", "status", "doctor", "dial-stdio"])
def test_command_names_the_damaged_module_of_the_supervisor(tmp_path: Path, verb: str) -> None:
    damage_installation(tmp_path, "supervisor/main_loop.py", b"def (")
    path = f"{tmp_path}/docker.sock"
    command = {
        "ps": ("docker", "-H", f"unix://{path}", verb),
        "status": (*SHOAL, verb, "-H", f"unix://{path}"),
        "doctor": (*SHOAL, verb, "--state", tmp_path / "state", "--run", tmp_path),
        "dial-stdio": (*SHOAL, verb, path),
    }[verb]
    with kept_socket(tmp_path) as listener, (tmp_path / "said").open("w") as said:
        limited = ("timeout", "30", *command)
        with subprocess.Popen(limited, stdin=subprocess.DEVNULL, stdout=said, stderr=said) as c:
            while c.poll() is None:
                start_host(tmp_path, listener)
    assert "main_loop.py" in (tmp_path / "said").read_text()
    assert c.returncode == (verb != "dial-stdio")
