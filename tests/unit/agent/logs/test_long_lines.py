"""`shoal logs` prints a very long line whole, or says that it prints only a part."""

import argparse
from pathlib import Path
from types import SimpleNamespace

import pytest

from shoal.cli.apps.tasks import log_printer
from shoal.model.logs.search import LogSearch
from tests.unit.agent.logs.test_search import Host, texts
from tests.unit.agent.logs.writing import out, part

MIB, RECORD = 1 << 20, 8192


@pytest.mark.parametrize(
    ("search", "lengths"),
    [
        ({}, [3 * MIB + 3]),
        ({"pattern": "[a-d]"}, [3 * MIB + 3]),
        ({"pattern": "a"}, [MIB]),
        ({"pattern": "b"}, [MIB]),
        ({"pattern": "a|c"}, [MIB, MIB]),
        ({"tail": 1}, None),
    ],
)
async def test_part_of_a_line_comes_with_a_warning(
    tmp_path: Path, monkeypatch, capsys, search: dict, lengths: list[int] | None
) -> None:
    host, count = Host(tmp_path), MIB // RECORD
    records = [part(1 + n, "abc"[n // count] * RECORD) for n in range(3 * count)]
    host.log("shop_web.1.id", [*records, out(999, "ddd")])

    async def pages(*_, **__):
        with host.open(LogSearch(whole=True, after="0", **search)) as logs:
            for page in logs.pages(999):
                yield page

    monkeypatch.setattr(log_printer, "search_logs", pages)
    source = SimpleNamespace(app="shop", services=(), replicas=(), is_app=True, replica="")
    flags = argparse.Namespace(
        all=True, tail="all", after="", follow=False, json=False, timestamps=False,
        no_log_prefix=True,
    )  # fmt: skip
    await log_printer.LogPrinter(None, [source], flags).print_logs([])
    printed = capsys.readouterr()
    found = [len(line) for line in printed.out.splitlines()]
    assert found
    assert lengths in (None, found)
    is_whole = found == [3 * MIB + 3]
    assert printed.err.count("only a part of a line of web.1") == (not is_whole)


@pytest.mark.parametrize("ending", [[out(999, "")], []], ids=["finished", "unfinished"])
@pytest.mark.parametrize("seconds", [999, -1], ids=["one-page", "many-pages"])
def test_search_has_each_part_once_in_both_directions(tmp_path: Path, ending, seconds) -> None:
    host, count = Host(tmp_path), MIB // RECORD
    records = [part(2 + n, f"<{n}>".ljust(RECORD, "x")) for n in range(7 * count // 2)]
    host.log("shop_web.1.id", [out(1, "<start>"), *records, *ending])

    def beginnings(cursor: str, start: str) -> list[str]:
        pages = [host.page(LogSearch(**{cursor: start}), seconds)]
        while pages[-1].next:
            pages.append(host.page(LogSearch(**{cursor: pages[-1].next}), seconds))
        return sorted(text.partition("x")[0] for text in texts(*pages))

    expected = sorted(["<start>", *(f"<{n * count}>" for n in range(4))])
    assert beginnings("before", "") == expected
    assert beginnings("after", "0") == expected
