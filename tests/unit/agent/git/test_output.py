"""What the leader gets of a git job's output."""

import pytest

from agent.git.output import JobOutput
from agent.runtime.runtime import STDERR, STDOUT
from shoal.common.clock import SystemClock
from shoal.model.git import limits
from shoal.model.git.jobs import Branches, DeployCommit, Failed, GitJob, Remote


def new_output():
    work = DeployCommit(app="a", branch="b", commit="c", token="shoal1_abc", request_id="d")
    remote = Remote(url="https://host/a", password="hunter2", private_key="BEGIN\nKEY\n")
    return JobOutput(GitJob(remote, work), SystemClock(), lambda: None)


def test_lines_are_printable_and_masked_across_chunks():
    output = new_output()
    for chunk in (b"  a hun", b"ter2 shoal1_abc KEY\n\x1b[2J\xff http://u:p@proxy\n"):
        output.feed(STDERR, chunk)
    assert [line.text for line in output.take().lines] == [
        "  a xxxxx xxxxx xxxxx",
        "\\x1b[2J\ufffd http://u:xxxxx@proxy",
    ]
    assert not output.take().lines
    result = output.last_event(Failed(message="no\nhunter2\x07")).result
    assert result.message == "no; xxxxx\\x07"


@pytest.mark.slow
def test_long_log_keeps_its_beginning_and_its_end():
    output = new_output()
    for _ in range(300):
        output.feed(STDERR, b"x" * 8192)
    output.feed(STDERR, b"".join(b"\n%d %b" % (n, b"." * 1000) for n in range(3000)) + b"\n")
    texts = [line.text for line in output.last_event(Failed(message="")).lines]
    assert len(texts[0]) < 2000
    assert sum(map(len, texts)) < 1.2 * limits.LOG_BYTES
    assert texts[-101].startswith("The log is too long")
    assert texts[-1].startswith("2999 ")


def test_result_waits_for_the_last_event():
    output = new_output()
    output.feed(STDOUT, b'{"commit":{"ID":"c"}}\n{"result":{"type":"branches","heads":{}}}\n')
    event = output.take()
    assert (event.commit.id, event.result, output.result) == ("c", None, Branches({}))
