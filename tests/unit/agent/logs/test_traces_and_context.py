"""A search keeps stack traces whole and adds context, wherever blocks and pages end."""

import random
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.logs.search.levels import LevelScreen, level_of
from shoal.cli.apps.tasks.log_printer import last_matches
from shoal.model.logs.search import LEVELS, LogEntry, LogSearch
from tests.unit.agent.logs.test_search import Host, texts
from tests.unit.agent.logs.writing import Record, err, out, part

TRACES = {
    "python": """ERROR:root:checkout failed
Traceback (most recent call last):
  File "/app/cart.py", line 12, in total
    log(INFO, item["price"])
KeyError: 'price'

During handling of the above exception, another exception occurred:

Traceback (most recent call last):
  File "/app/views.py", line 3, in cart
django.http.response.Http404: no cart""",
    "python group": """  + Exception Group Traceback (most recent call last):
  |   File "/app/main.py", line 3, in <module>
  +-+---------------- 1 ----------------
    | ValueError: 1""",
    "java": """2026-01-02 10:00:00.123 ERROR 1 --- [main] c.s.Cart : checkout failed

java.lang.IllegalStateException: no cart
\tat com.shop.Cart.total(Cart.java:12)
Caused by: java.io.IOException: closed
\t... 3 more""",
    "node": """/app/cart.js:3
    throw error;
    ^

TypeError [ERR_INVALID_ARG_TYPE]: no price
    at total (/app/cart.js:3:11) {
  code: 'ERR_INVALID_ARG_TYPE'
}

Node.js v22.1.0""",
    "go": """panic: runtime error: invalid memory address or nil pointer dereference
[signal SIGSEGV: segmentation violation code=0x1 addr=0x0 pc=0x47]

goroutine 7 [running]:
panic({0x4a, 0x5b})
\t/usr/local/go/src/runtime/panic.go:770 +0x132
example.com/shop/cart.(*Cart).Total(0x0, {0x1, 0x2})
\t/app/cart.go:12 +0x1d
created by main.main in goroutine 1
\t/app/main.go:8 +0x25
exit status 2""",
    "ruby": """/app/cart.rb:12:in 'Hash#fetch': key not found: :price (KeyError)
\tfrom /app/cart.rb:12:in 'Cart#total'""",
    "rails": """F, [2026-01-02T10:00:00.1 #7] FATAL -- :
NoMethodError (undefined method `price' for nil):

app/models/cart.rb:12:in `total'
actionpack (7.1.0) lib/action_controller/metal.rb:6:in `send_action'""",
    "dotnet": """Unhandled exception. System.InvalidOperationException: no cart
 ---> System.IO.IOException: closed
   at Shop.Cart.Total() in /app/Cart.cs:line 12
   --- End of inner exception stack trace ---
--- End of stack trace from previous location ---
   at Program.Main()""",
    "php": """PHP Fatal error:  Uncaught Exception: no price in /app/cart.php:12
Stack trace:
#0 /app/index.php(3): total()
#1 {main}

Next App\\NoCart: empty in /app/cart.php:14
  thrown in /app/cart.php on line 14""",
}


def all_lines(host: Host, search: LogSearch) -> list[LogEntry]:
    """Read each page with a new search, as the dashboard does."""
    pages = [host.page(search, 999)]
    while pages[-1].next:
        search = replace(search, **{"after" if search.after else "before": pages[-1].next})
        pages.append(host.page(search, 999))
    return [line for page in (pages if search.after else pages[::-1]) for line in page.lines]


@pytest.mark.parametrize("after", ["0", ""])
@pytest.mark.parametrize("language", TRACES)
def test_level_keeps_a_trace_among_other_lines(
    tmp_path: Path, language: str, after: str
) -> None:
    host, trace = Host(tmp_path), TRACES[language].split("\n")
    for at, text in enumerate([*trace, "listening on port 80", "  GET /cart"]):
        host.log("web.1.a", [err(3 * at, text), out(3 * at + 1, "  indented output")])
        host.log("web.2.b", [err(3 * at + 2, "\tat another replica")])
    lines = all_lines(host, LogSearch(level="error", keeps_traces=True, after=after, limit=2))
    assert [line.text for line in lines] == trace
    assert [line.part for line in lines] == [""] + ["trace"] * (len(trace) - 1)


def test_message_of_several_lines_stays_with_its_frames(tmp_path: Path) -> None:
    host, trace = (
        Host(tmp_path),
        ["org.sql.SQLException: failed", "Detail: key", "\tat a.B.c()"],
    )
    others = [out(2, " INFO padded"), out(3, "WARN slow"), out(3, "\tat a.B.slow()")]
    host.log("web.1.a", [*(out(1, text) for text in trace), *others])
    assert texts(host.page(LogSearch(level="error", keeps_traces=True), 999)) == trace
    assert texts(host.page(LogSearch(level="error"), 999)) == trace[:1]


def test_tail_counts_a_long_trace_once_and_a_follower_continues_it(tmp_path: Path) -> None:
    host = Host(tmp_path)
    trace = ["java.lang.StackOverflowError", *(f"\tat a.B.c(B.java:{n})" for n in range(1500))]
    host.log(
        "web.1.a",
        [out(1, "ERROR earlier"), out(1, "ok"), *map(out, range(2, 9999), trace, strict=False)],
    )
    with host.open(
        LogSearch(level="error", keeps_traces=True, after="0", tail=1, follow=True)
    ) as logs:
        lines = [line for page in logs.pages(999) for line in page.lines]
        assert [line.text for line in last_matches(lines, 1, 0)] == trace
        for at, text, is_shown in (
            (5000, "\t... 9 more", 1),
            (5001, "ok", 0),
            (5002, "\tx", 0),
        ):
            host.log("web.1.a", [out(at, text)])
            assert texts(*logs.new_pages()) == [text] * is_shown


@pytest.mark.parametrize("minimum", LEVELS[1:])
def test_screen_passes_each_line_that_has_the_level(minimum: str) -> None:
    samples = [
        *("10:00:00 INFO errors=0", '{"level":30,"levelname":"WARNING"}', "ERROR: INFO lost"),
        *(line for trace in TRACES.values() for line in trace.split("\n")),
        *(f'{{"level" : {number} }}' for number in range(10, 70, 10)),
        *(f"{letter}0102 10:00:00.1 lost" for letter in "IWEF"),
        *(f"[{word}] x" for word in ("wrn", "Severe", "FTL", "crit", "eror", "emerg", "fail")),
        *(
            form.format(word)
            for form in (
                "a=1 level={} b",
                'lvl="{}"',
                '{{"@l":"{}"}}',
                "{}: x",
                "<{} >",
                "x {} y",
                "2026-01-02T10:00:00Z {}: x",
                "[02-01-2026 10:00:00 UTC] PHP {} error: x",
                "\ufeff{}: x",
                "x [core:{}] y",
                "x app.{}: y",
                "10:00:00 [{}] INFO y",
                ' {{"a":1, "Severity_Text" :  "{}"}}',
                '{{"log":{{"level": "{}"}}}}',
                '{{"levelname":"{}"}}',
            )
            for spelling in ("warning", "erro", "dpanic", "critical", "alert", "emergency")
            for word in (spelling, spelling.upper(), spelling.title())
        ),
        *("KeyError", "fatal error: x", "Severe\tx", "TypeError [ERR_X]: x"),
        *("a.Größe$Error: x", "A::BError (x):", "\ufeffKeyError", "file:///a.mjs:1"),
        *("node:events:497", "/a/b.ts:1", "2026/01/02 10:00:00 http: panic serving x"),
    ]
    lines = [f"{start}{text}\r\n".encode() for text in samples for start in ("", "\x1b[1m")]
    passed = LevelScreen(minimum).candidates(lines)
    unsampled = LevelScreen(minimum).candidates([b"x\n"] * 9 + lines)
    for index in range(len(lines)):
        level = level_of(samples[index // 2].removeprefix("\ufeff"))
        if LEVELS.index(level) >= LEVELS.index(minimum):
            assert index in passed, lines[index]
            assert index + 9 in unsampled, lines[index]
            assert LevelScreen(minimum).candidates([lines[index]]), lines[index]


@pytest.mark.parametrize(
    "text",
    [
        "worker 3 has finished its batch, last error: none",
        "2026-01-02 10:00:00 will retry after TimeoutError: no response",
        "node: w1 has loaded /app.js: no exception, 0 FAILED, ERRORS=0",
        'msg="job ended" status=failed result="error"',
        '{"msg":"job ended","status":"error","ms":50,"level":"info"}',
    ],
)
def test_screen_rules_out_words_where_they_state_no_level(text: str) -> None:
    assert not LevelScreen("warn").candidates([f"{text}\n".encode()])


@pytest.mark.parametrize("after", ["0", ""])
@pytest.mark.parametrize(("before", "later"), [(2, 0), (0, 3), (150, 1)])
def test_context_of_each_task_is_that_of_grep(
    tmp_path: Path, before: int, later: int, after: str
) -> None:
    host, rng, expected = Host(tmp_path), random.Random(1), {}
    for task in ("web.1.a", "web.2.b"):
        written = [f"{n} {'hit' * (rng.random() < 0.01)} {'x' * 150}" for n in range(900)]
        host.log(
            task,
            [*map(Record, range(1, 901), written, strict=False), part(999, "unfinished hit")],
        )
        command = ["grep", f"-B{before}", f"-A{later}", "hit"]
        given = "\n".join([*written, "unfinished hit"])
        expected[task] = subprocess.check_output(command, input=given, text=True).splitlines()
    host.remove("web.2.b")
    search = LogSearch(
        pattern="hit", lines_before=before, lines_after=later, after=after, limit=70
    )
    lines = all_lines(host, search)
    assert lines == sorted(lines, key=lambda line: line.time)
    for task, printed in expected.items():
        own = [line for line in lines if line.task == task]
        shown = [text for line in own for text in ["--"] * line.follows_gap + [line.text]]
        assert shown[own[0].follows_gap :] == printed


def test_follower_gets_context_once_with_tail(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.log(
        "web.1.a",
        list(map(out, range(1, 9), ["a", "hit", "b", "c", "d", "hit", "e", "f"], strict=False)),
    )
    search = LogSearch(pattern="hit", lines_before=2, lines_after=1, after="0", tail=1)
    with host.open(replace(search, follow=True)) as logs:
        lines = [line for page in logs.pages(999) for line in page.lines]
        assert [line.text for line in last_matches(lines, 1, 2)] == ["c", "d", "hit", "e"]
        host.log("web.1.a", list(map(out, range(9, 12), ["hit", "g", "h"], strict=False)))
        assert texts(*logs.new_pages()) == ["f", "hit", "g"]
