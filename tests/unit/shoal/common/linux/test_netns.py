"""A thread never goes on in a container's network namespace."""

import errno
import os
import sys
import time

import pytest

from shoal.common.linux import netns

pytestmark = pytest.mark.root


def current():
    return os.readlink("/proc/thread-self/ns/net")


def fail_setns(monkeypatch, times):
    real, failures = os.setns, iter(range(times))

    def setns(*arguments):
        if next(failures, None) is not None:
            raise OSError(errno.ENOMEM, "Cannot allocate memory")
        real(*arguments)

    monkeypatch.setattr(os, "setns", setns)
    monkeypatch.setattr(time, "sleep", lambda _: None)


def test_thread_returns_to_its_namespace_after_a_short_lack_of_memory(monkeypatch):
    own = current()
    with netns.new_namespace() as other:
        fail_setns(monkeypatch, 3)
    assert current() == own
    with netns.in_namespace(other):
        assert current() != own
        fail_setns(monkeypatch, 3)
    os.close(other)
    assert current() == own


def test_process_exits_if_its_thread_cannot_return(monkeypatch):
    monkeypatch.setattr(os, "_exit", sys.exit)
    own = netns.open_current()
    try:
        with pytest.raises(SystemExit, match="1"), netns.new_namespace() as other:
            fail_setns(monkeypatch, 10**6)
    finally:
        monkeypatch.undo()
        netns.enter(own)
        os.close(own)
    os.close(other)
