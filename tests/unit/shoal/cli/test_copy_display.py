"""The progress of a copy, in a log and on a terminal."""

import asyncio
import io

import pytest
from rich.console import Console

from shoal.cli.apps.progress.copy_display import CopyRow, progress_text, showing_copy
from shoal.cli.apps.progress.terminal_display import TerminalDisplay
from shoal.model.volumes.copy_progress import CopyMeter, CopyProgress


def test_rate_follows_the_last_seconds_and_falls_to_zero_in_a_stall():
    meter = CopyMeter(10_000)
    for second in range(60):
        meter.add(10 if second < 30 else 100)
        progress = meter.progress(second)
    assert (progress.done, progress.rate, progress.seconds_left) == (3300, 100, 67)
    stalled = [meter.progress(second) for second in range(60, 75)][-1]
    assert (stalled.rate, stalled.seconds_left) == (0, None)


def test_total_that_the_data_has_outgrown_is_not_shown():
    assert progress_text(CopyProgress(done=900, total=500, rate=30)) == "900 B, 30 B/s"


@pytest.mark.looptime
async def test_log_gets_rare_lines_also_during_a_stall_and_none_for_a_short_copy(capsys):
    meter = CopyMeter(4000)
    with showing_copy("Copying a", CopyMeter().progress):
        await asyncio.sleep(3)
    with showing_copy("Copying b\x1b]0;\n", meter.progress):
        meter.add(1000)
        await asyncio.sleep(60)
    await asyncio.sleep(60)
    first, second = capsys.readouterr().err.splitlines()
    assert first.endswith(": 1.0 kB of 4.0 kB, 200 B/s, 15s left")
    assert second.endswith(": 1.0 kB of 4.0 kB, 0 B/s")
    assert first.isprintable()


def test_bar_and_time_left_fit_a_terminal_of_80_columns():
    console = Console(file=(output := io.StringIO()), width=80)
    display = TerminalDisplay("Copying /uploads", console)
    progress = CopyProgress(done=100 * 10**9, total=200 * 10**9, rate=2e7)
    CopyRow(display, "", 0).show(progress, 1)
    console.print(display)
    text = "[======      ]  100.0 GB of 200.0 GB, 20.0 MB/s, 1h23m left"
    assert text in output.getvalue()
