"""Runs `shoal` with Linux-only names removed: `python as_on_macos.py VERB ...`."""

import ctypes
import fcntl
import os
import re
import runpy
import select
import signal
import socket
import sys
import time

_LINUX_ONLY = re.compile(
    r"O_(PATH|TMPFILE|DIRECT|NOATIME)|\w+xattr|memfd_create|pidfd_\w+|eventfd|epoll|pipe2"
    r"|sched_[gs]etaffinity|copy_file_range|fdatasync|posix_fa\w+|getrandom|[gs]etres[ug]id"
    r"|SO_(PEERCRED|PASSCRED|MARK)|TCP_(KEEPIDLE|USER_TIMEOUT|CORK)|AF_(NETLINK|PACKET)"
    r"|SOCK_(CLOEXEC|NONBLOCK)|F_[GS]ETPIPE_SZ|CLOCK_BOOTTIME|SIGRTMIN|SIGPWR|splice|waitid"
)


def _refuse_kernel_files(event: str, arguments: tuple[object, ...]) -> None:
    if event in ("open", "os.listdir") and re.match(r"/(proc|sys)\b", str(arguments[0])):
        raise FileNotFoundError(arguments[0])


if __name__ == "__main__":
    for module in (fcntl, os, select, signal, socket, time):
        for name in filter(_LINUX_ONLY.fullmatch, dir(module)):
            delattr(module, name)
    if hasattr(os, "process_cpu_count"):  # as `os` defines it where there is no affinity
        os.process_cpu_count = os.cpu_count
    vars(ctypes)["CDLL"] = lambda *_, **__: None  # on macOS libc loads, but has other functions
    sys.addaudithook(_refuse_kernel_files)
    del sys.path[0]  # the test folders must not be importable as modules
    runpy.run_module("shoal.cli", run_name="__main__")
