"""Clients that reach the published ports from outside of the cluster."""

import subprocess
import urllib.error
import urllib.request
from pathlib import Path


def http(url: str, body: bytes | None = None, content_type: str = "") -> str:
    """Send a GET, or with a body a POST. Raise `OSError` unless it succeeds."""
    headers = {"Content-Type": content_type} if content_type else {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, body, headers), timeout=20) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{url}: {error.code} {error.read()!r}") from None


class Programs:
    """The programs of an image's archive, on this machine's network."""

    def __init__(self, archive: Path, root: Path) -> None:
        self.root = root
        root.mkdir()
        subprocess.run(["tar", "-C", root, "-xf", archive], check=True)

    def run(self, *words: str, stdin: str = "", success: tuple[int, ...] = (0,)) -> str:
        """Return a program's standard output. Raise `OSError` unless it succeeds."""
        done = subprocess.run(
            ["chroot", self.root, *words],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        if done.returncode not in success:
            raise OSError(f"{' '.join(words)}: {done.returncode} {done.stdout}{done.stderr}")
        return done.stdout
