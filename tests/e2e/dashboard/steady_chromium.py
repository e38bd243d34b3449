#!/usr/bin/env python3
"""Runs Chromium with routing netlink sockets blocked.

Chromium fails all pending requests with ERR_NETWORK_CHANGED whenever an interface of the
machine changes, as when another test starts a sandbox. No flag turns that off.
"""

import ctypes
import errno
import os
import socket
import struct
import sys

_ALLOW = 0x7FFF0000
_REFUSE = 0x00050000 | errno.EAFNOSUPPORT
_EQUALS = 4


def refuse_route_sockets() -> None:
    seccomp = ctypes.CDLL("libseccomp.so.2")
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(_ALLOW))
    family = struct.pack("IIQQ", 0, _EQUALS, socket.AF_NETLINK, 0)
    protocol = struct.pack("IIQQ", 2, _EQUALS, socket.NETLINK_ROUTE, 0)
    call = seccomp.seccomp_syscall_resolve_name(b"socket")
    assert seccomp.seccomp_rule_add_array(rules, _REFUSE, call, 2, family + protocol) == 0
    assert seccomp.seccomp_load(rules) == 0


if __name__ == "__main__":
    refuse_route_sockets()
    os.execvp("chromium-headless-shell", ["chromium-headless-shell", *sys.argv[1:]])
