"""Progress fits the terminal, and container and build output is shown as plain text."""

import asyncio
import io

import pytest
from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from shoal.cli.apps.progress.display import open_display, say
from shoal.cli.apps.progress.display_text import plain_text
from shoal.cli.apps.progress.terminal_display import TerminalDisplay
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Progress


def test_without_a_terminal_each_change_is_a_line(capsys: pytest.CaptureFixture[str]) -> None:
    with open_display("Deploying", "auto") as display:
        for state in ("Starting", "Starting", "Healthy"):
            display.update(Progress(kind="service", name="web", state=state))
        display.output("web", "\x1b[31mred\x1b[0m \x00")
    lines = " Service web  Starting\n Service web  Healthy\n   web | red \\x00\n"
    assert capsys.readouterr() == ("", lines)


def test_on_a_terminal_each_object_has_one_row() -> None:
    screen = io.StringIO()
    console = Console(file=screen, width=50, height=20, color_system=None)
    display = TerminalDisplay("Deploying shop", console)
    display.update(Progress(kind="service", name="db", state="Starting"))
    detail = "[/red]\n" + "語" * 60
    display.update(
        Progress(kind="service", name="web", state="Error", detail=detail, failed=True)
    )
    display.update(Progress(kind="service", name="db", state="Healthy", done=True))
    console.print(display)
    title, database, web = screen.getvalue().splitlines()
    assert title == "[+] Deploying shop 1/2"
    assert database.startswith(" ✔ Service db   Healthy")
    assert web.startswith(" ✘ Service web  Error      [/red]\\n語")
    assert cell_len(web) == cell_len(database) < 50


def test_details_stay_aligned_beside_a_long_state() -> None:
    screen = io.StringIO()
    console = Console(file=screen, width=80, height=20, color_system=None)
    display = TerminalDisplay("Deploying shop", console)
    for name, state in (("web", "Running"), ("api", "Rolled back")):
        display.update(Progress(kind="service", name=name, state=state, detail="1/1"))
    console.print(display)
    _, web, api = screen.getvalue().splitlines()
    assert web.index("1/1") == api.index("1/1")


def test_a_line_is_shown_as_the_terminal_library_would_decode_it() -> None:
    for line in ("  two  words ", "", "[red]語", "a\tb", "\x1b[1m bold", "a\x08b"):
        text = Text.from_ansi(line.rstrip()).plain.expandtabs()
        assert plain_text(line) == " " * (len(text) - len(text.lstrip())) + printable(text)


@pytest.mark.parametrize("separator", ["\n", "\r", "\r\n", "\v", "\x85", "\u2028", "\x1b[1G"])
def test_text_of_a_container_starts_no_line_and_keeps_its_prefix(capsys, separator) -> None:
    text = f"loading{separator}Deployed"
    with open_display("Deploying", "plain") as display:
        display.note(f"note: {text}")
        display.output("web", text)
        display.update(Progress(kind="service", name="web", state="Error", detail=text))
    say(f"\n  | {text}")
    lines = capsys.readouterr().err.splitlines()
    prefixes = ["note: ", "   web | ", " Service web  Error  ", "", "  | "]
    assert [line.partition("loading")[0] for line in lines] == prefixes
    assert all(line.isprintable() and line.endswith("Deployed") for line in lines if line)


def row(name: str, state: str, detail: str = "", **more: bool) -> Progress:
    return Progress(kind="service", name=name, state=state, detail=detail, **more)


async def test_plain_progress_prints_each_state_of_a_service_once(capsys) -> None:
    with open_display("Deploying", "plain") as display:
        display.update(row("web", "Waiting"))
        display.update(row("web", "Waiting", "for db to start"))
        for detail in ("0/1, assigned", "0/1, preparing", "0/1, starting", "1/1"):
            display.update(row("web", "Starting", detail))
        display.update(row("web", "Started", "1/1", done=True))
    assert capsys.readouterr().err.splitlines() == [
        " Service web  Starting  0/1, assigned",
        " Service web  Started  1/1",
    ]


async def test_plain_progress_prints_each_trouble_at_once_but_only_once(capsys) -> None:
    first, second = (f"0/1, restarting: exited with status {code}" for code in (1, 137))
    with open_display("Deploying", "plain") as display:
        display.update(row("web", "Waiting", "the port is in use"))
        for detail in ("0/1", first, "0/1, starting", first, second):
            display.update(row("web", "Starting", detail))
        display.update(row("web", "Error", second, done=True, failed=True))
        details = [line.split("  ")[-1] for line in capsys.readouterr().err.splitlines()]
    assert details == ["the port is in use", "0/1", first, second, second]


@pytest.mark.looptime
async def test_plain_progress_names_a_lasting_wait_once_for_all_services(capsys) -> None:
    with open_display("Deploying", "plain") as display:
        for name in "abcdefg":
            display.update(row(name, "Waiting", "for db to start"))
        await asyncio.sleep(60)
        assert capsys.readouterr().err == (
            " Services a, b, c, d, e and 2 more  Waiting  for db to start\n"
        )
        for name in "abcdef":
            display.update(row(name, "Started", done=True))
        await asyncio.sleep(6)
        assert capsys.readouterr().err.endswith(" Service g  Waiting  for db to start\n")


@pytest.mark.looptime
async def test_plain_progress_has_a_canary_s_counts_every_few_seconds(capsys) -> None:
    with open_display("Deploying", "plain") as display:
        for count in range(8):
            detail = f"{10 if count < 7 else 50}%, new: 0 of {count} failed"
            display.update(row("web", "Canary", detail))
            await asyncio.sleep(1.1)
    assert [line.split()[-2] for line in capsys.readouterr().err.splitlines()] == list("057")
