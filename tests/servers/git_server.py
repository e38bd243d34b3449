"""A real git server, over SSH (needs root) and HTTPS.

with git_server(cluster.machine_address) as server:
    shop = server.create("acme/shop")
    commit = shop.push({"compose.yaml": "..."}, "Add the app")
    server.authorize(deploy_key)  # for shop.ssh_url; shop.https_url needs server.token
"""

import base64
import os
import shlex
import ssl
import subprocess
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from tempfile import TemporaryDirectory
from typing import Any, override

from shoal.common.linux.netns import in_namespace
from tests.loopback import free_port
from tests.polling import eventually
from tests.servers.tls_authority import TlsAuthority
from tests.tools import tool

_GIT = {
    "PATH": os.environ["PATH"],
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_CONFIG_NOSYSTEM": "1",
    **{f"GIT_{role}_NAME": "Ada" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "ada@example.com" for role in ("AUTHOR", "COMMITTER")},
}
_SSHD_CONFIG = """\
ListenAddress {address}:{port}
HostKey {place}/host_key
AuthorizedKeysFile {place}/authorized_keys
ForceCommand /bin/sh {place}/serve
PidFile none
StrictModes no
AllowUsers git
PermitRootLogin yes
AuthenticationMethods publickey
DisableForwarding yes
KexAlgorithms curve25519-sha256
AcceptEnv GIT_PROTOCOL
"""
_SERVE = """\
eval "set -- $SSH_ORIGINAL_COMMAND"
[ -d "{root}/$2" ] || {{ echo "ERROR: Repository not found." >&2; exit 1; }}
exec git "${{1#git-}}" "{root}/$2"
"""
_USERS = "git:*:0:0::/:/bin/sh\nsshd:*:65534:65534::/run/sshd:/bin/false\n"


class Repository:
    """A bare repository on the server, and a clone in `work` that pushes to it."""

    def __init__(self, server: GitServer, name: str) -> None:
        self.bare, self.work = server.root / f"{name}.git", server.place / "clones" / name
        self.ssh_url = f"ssh://git@{server.address}:{server.ssh_port}/{name}.git"
        self.https_url = f"https://{server.address}:{server.https_port}/{name}.git"
        self.work.mkdir(parents=True)
        self.git("init", "--bare", "--initial-branch=main", str(self.bare))
        self.git("init", "--initial-branch=main")

    def git(self, *words: str, text: str = "") -> str:
        """Run git in the clone, with `text` as its input."""
        done = subprocess.run(
            ["git", *words],
            cwd=self.work,
            input=text.encode(),
            env=_GIT,
            capture_output=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.decode().strip()

    def push(
        self,
        files: Mapping[str, str | bytes | Path | None],
        message: str = "Change",
        branch: str = "main",
    ) -> str:
        """Commit and force-push; return the commit's ID. A `Path` is a symlink, None deletes.

        A new branch starts at the commit that was pushed last.
        """
        if self.git("branch", "--show-current") != branch:
            is_new = not self.git("branch", "--list", branch)
            self.git("switch", *["--create"] * is_new, branch)
        for name, content in files.items():
            path = self.work / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            if isinstance(content, Path):
                path.symlink_to(content)
            elif content is not None:
                path.write_bytes(content.encode() if isinstance(content, str) else content)
        self.git("add", "--all", "--force")
        self.git("commit", "--allow-empty", "--message", message)
        self.git("push", "--force", str(self.bare), f"HEAD:refs/heads/{branch}")
        return self.git("rev-parse", "HEAD")

    def add_submodule(self, path: str, url: str, commit: str) -> str:
        """Push a submodule to `main`; return the new commit's ID."""
        for key, value in (("path", path), ("url", url)):
            self.git("config", "--file=.gitmodules", f"submodule.{path}.{key}", value)
        (self.work / path).mkdir(parents=True, exist_ok=True)
        self.git("update-index", "--add", "--cacheinfo", f"160000,{commit},{path}")
        return self.push({}, f"Add {path}")

    def delete_branch(self, branch: str) -> None:
        self.git("push", "--delete", str(self.bare), f"refs/heads/{branch}")


class GitServer:
    """Serves the repositories below `root`.

    Attributes:
        ca: the file with the certificate that HTTPS clients must trust.
        token: the password for HTTPS, with any user name.
        authorizations: the `Authorization` header of each HTTPS request, or "".
        sent: the bytes of all HTTPS bodies.
        redirect: if set, HTTPS requests are redirected to this `https://HOST:PORT`.
    """

    def __init__(self, place: Path, address: str, namespace: Path | None) -> None:
        self.place, self.root, self.address = place, place / "repositories", address
        self.token = f"token-{os.urandom(12).hex()}"
        self.authorizations: list[str] = []
        self.redirect = ""
        self.sent = 0
        self.ssh_port = self.https_port = 0
        self._namespace = namespace
        self._running = ExitStack()
        authority = TlsAuthority(place / place.name)  # the CAs of two servers need two names
        self.ca = authority.file
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(*authority.sign("git", address=address))
        self.host_key = self.new_key("host_key")[1]

    def create(self, name: str, *, is_public: bool = False) -> Repository:
        """Create an empty repository. A public one needs no token over HTTPS."""
        repository = Repository(self, name)
        if is_public:
            (repository.bare / "public").touch()
        return repository

    def new_key(self, name: str = "key") -> tuple[str, str]:
        """Return a private key and its `TYPE BASE64`. `host_key` replaces the server's."""
        key = self.place / name
        key.unlink(missing_ok=True)
        subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
        return key.read_text(), " ".join(Path(f"{key}.pub").read_text().split()[:2])

    def authorize(self, public_key: str) -> None:
        """Let a key read and write all repositories."""
        with (self.place / "authorized_keys").open("a") as keys:
            keys.write(f"{public_key.strip()}\n")

    def start(self) -> None:
        """Listen; after `stop`, on the same ports."""
        with ExitStack() as entered:
            if self._namespace is not None:
                namespace = entered.enter_context(self._namespace.open())
                entered.enter_context(in_namespace(namespace.fileno()))
            self._start_https()
            self._start_sshd()

    def stop(self) -> None:
        self._running.close()

    def _start_sshd(self) -> None:
        self.ssh_port = self.ssh_port or free_port()
        place, log = self.place, self.place / "sshd.log"
        config = _SSHD_CONFIG.format(address=self.address, port=self.ssh_port, place=place)
        (place / "sshd_config").write_text(config)
        (place / "serve").write_text(_SERVE.format(root=self.root))
        (place / "passwd").write_text(_USERS)
        log.write_text("")
        sshd = [str(tool("/usr/sbin/sshd")), "-D", f"-f{place}/sshd_config", f"-E{log}"]
        script = (
            f"mount --bind {place}/passwd /etc/passwd && mount -t tmpfs -o mode=755 run /run"
            f" && mkdir /run/sshd && exec {shlex.join(sshd)}"
        )
        process = subprocess.Popen(["unshare", "--mount", "sh", "-c", script])
        self._running.enter_context(process)
        self._running.callback(process.terminate)
        eventually(log.read_text, lambda text: "Server listening" in text, 20, pause=0.01)

    def _start_https(self) -> None:
        https = _HttpsServer((self.address, self.https_port), _Backend)
        self._running.enter_context(https)
        https.git = self
        https.socket = self._tls.wrap_socket(
            https.socket, server_side=True, do_handshake_on_connect=False
        )
        self.https_port = https.server_address[1]
        thread = threading.Thread(target=https.serve_forever, args=(0.02,))
        thread.start()
        self._running.callback(thread.join)
        self._running.callback(https.shutdown)


class _HttpsServer(ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    git: GitServer


class _Backend(BaseHTTPRequestHandler):
    """Runs `git http-backend`, for fetches only."""

    server: _HttpsServer
    timeout = 60

    def do_GET(self) -> None:
        git = self.server.git
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        git.authorizations.append(login := self.headers.get("Authorization", ""))
        password = base64.b64decode(login.removeprefix("Basic ")).decode().partition(":")[2]
        is_public = Path(f"{git.root}{path.partition('.git/')[0]}.git/public").exists()
        if git.redirect:
            return self._respond(f"Status: 302\r\nLocation: {git.redirect}{self.path}")
        if password != git.token and (login or not is_public):  # as strict as GitLab
            return self._respond('Status: 401\r\nWWW-Authenticate: Basic realm="git"')
        variables = {
            "GIT_PROJECT_ROOT": str(git.root),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        backend = ["git", "http-backend"]
        done = subprocess.run(
            backend, input=body, env=_GIT | variables, capture_output=True, check=False
        )
        head, _, content = done.stdout.partition(b"\r\n\r\n")
        return self._respond(head.decode(), content)

    def do_POST(self) -> None:
        self.do_GET()

    def _respond(self, head: str, content: bytes = b"") -> None:
        headers = dict(line.split(": ", 1) for line in head.splitlines())
        self.send_response(int(headers.pop("Status", "200").split()[0]))
        for name, value in (headers | {"Content-Length": str(len(content))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.server.git.sent += len(content)
        self.wfile.write(content)

    @override
    def log_message(self, format: str, *args: Any) -> None:
        return


@contextmanager
def git_server(
    address: str = "127.0.0.1", namespace: Path | None = None, ssh_port: int = 0
) -> Iterator[GitServer]:
    """Serve on an IP address of this machine, or of a network namespace such as /run/netns/X.

    `git@ADDRESS:NAME.git` needs `ssh_port` 22.
    """
    with TemporaryDirectory(prefix="git-server") as place:
        server = GitServer(Path(place), address, namespace)
        server.ssh_port = ssh_port
        try:
            server.start()
            yield server
        finally:
            server.stop()
