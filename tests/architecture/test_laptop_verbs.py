"""Verbs load without what only Linux has; those for hosts too, for `shoal completion`."""

import subprocess
import sys

from shoal.cli.__main__ import VERBS

_AS_ON_MACOS = r"""
import argparse, ctypes, fcntl, importlib, os, re, select, signal, socket, sys, time

linux_only = re.compile(
    r"O_(PATH|TMPFILE|DIRECT|NOATIME)|\w+xattr|memfd_create|pidfd_\w+|eventfd|epoll|pipe2|splice"
    r"|sched_[gs]etaffinity|copy_file_range|fdatasync|posix_fa\w+|getrandom|[gs]etres[ug]id"
    r"|SO_(PEERCRED|PASSCRED|MARK)|TCP_(KEEPIDLE|USER_TIMEOUT|CORK)|AF_(NETLINK|PACKET)"
    r"|SOCK_(CLOEXEC|NONBLOCK)|F_[GS]ETPIPE_SZ|CLOCK_BOOTTIME|SIGRTMIN|SIGPWR"
)
for module in (fcntl, os, select, signal, socket, time):
    for name in filter(linux_only.fullmatch, dir(module)):
        delattr(module, name)
ctypes.CDLL = lambda *_, **__: None  # it opens, but has other functions
for name in sys.argv[1:]:
    importlib.import_module(name).add_arguments(argparse.ArgumentParser())
importlib.import_module("shoal.cli.build.services")  # a deploy imports it when it builds
"""


def test_they_load_without_the_names_that_macos_lacks() -> None:
    modules = [verb.module for verb in VERBS]
    subprocess.run([sys.executable, "-c", _AS_ON_MACOS, *modules], check=True)
