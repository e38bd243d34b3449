"""How the benchmarks compare versions, and when `scripts/bench regression` fails."""

import pytest

from scripts.benchmarks import loss
from scripts.benchmarks.command import exit_status, main
from scripts.benchmarks.cost import host
from scripts.benchmarks.regression import BASELINE, PREVIOUS_RELEASE, verdict, verdicts
from scripts.benchmarks.tools.comparison import by_runtime, summary, take_turns
from scripts.benchmarks.tools.docker_engine import checked_version
from tests.upgrade.versions import FOURTH, RELEASES


def rounds_of(figure, *pairs, other=FOURTH):
    return [{"shoal": {figure: today}, other: {figure: before}} for today, before in pairs]


def test_regression_names_each_figure_that_has_grown_and_fails(capsys):
    measured = [
        rounds_of("start", (24, 20)),
        rounds_of("create", (2, 4)),
        rounds_of("idle_minute", (1500, 1000)),
    ]

    assert exit_status(verdict(measured, FOURTH, 15)) == 1
    assert capsys.readouterr().err.splitlines() == [
        "error: start takes 20.0% more CPU time than in 0.4.0; the tolerance is 15%",
        "error: idle_minute takes 50.0% more CPU time than in 0.4.0; the tolerance is 15%",
    ]


@pytest.mark.parametrize(("today", "status"), [(50, 0), (115, 0), (116, 1)])
def test_regression_allows_growth_up_to_the_tolerance(today, status):
    assert exit_status(verdict([rounds_of("start", (today, 100))], FOURTH, 15)) == status


def test_regression_fails_if_the_growth_of_two_releases_adds_up(capsys):
    figures = {"shoal": 121, PREVIOUS_RELEASE: 110, BASELINE: 100}
    measured = [[{name: {"start": figure} for name, figure in figures.items()}]]

    found = verdicts(measured, PREVIOUS_RELEASE, BASELINE, 15)

    assert (found["start"]["ratio"], found["baseline"]["start"]["ratio"]) == (1.1, 1.21)
    assert exit_status(found) == 1
    assert capsys.readouterr().err == (
        "error: start takes 21.0% more CPU time than in 0.5.0; the tolerance is 15%\n"
    )


def test_regression_ignores_one_disturbed_round():
    found = verdict([rounds_of("start", (10, 10), (30, 10), (20, 20))], FOURTH, 15)

    assert found["start"]["ratios"] == [1, 3, 1]
    assert found["regressions"] == []


def test_regression_compares_with_the_newest_release():
    def number(version):
        return [int(part) for part in version.split(".")[:2]]

    assert number(RELEASES[PREVIOUS_RELEASE]) == max(map(number, RELEASES.values()))


def test_ratios_are_taken_within_rounds():
    rounds = rounds_of("seconds", (1, 2), (3, 2), (4, 8), other="swarm")

    assert summary(rounds, "seconds")["ratio_to_swarm"] == 0.5  # the medians are 3 and 2


def test_every_second_round_runs_in_reverse_order():
    order = []

    take_turns("ab", 3, order.append)

    assert "".join(order) == "abbaab"


def test_swarm_runs_once_in_a_round_for_all_runtimes():
    turns = []

    def measure(host, runtime):
        turns.append((host, runtime))
        return {"turn": len(turns)}

    found = by_runtime({"shoal": "shoal", "swarm": "swarm"}, ["runc", "crun"], 1, measure)

    assert turns == [("shoal", "runc"), ("swarm", "runc"), ("shoal", "crun")]
    assert found["crun"] == [{"shoal": {"turn": 3}, "swarm": {"turn": 2}}]


def test_docker_version_is_read_without_debians_suffix():
    assert checked_version("Docker version 28.5.2+dfsg4, build 3ef3c07\n") == "28.5.2"


@pytest.mark.parametrize("output", ["Docker version 27.5.1+dfsg4, build 4c9b3b0", ""])
def test_old_or_unknown_docker_version_is_refused(output):
    with pytest.raises(SystemExit, match="need Docker Engine 28 or newer"):
        checked_version(output)


@pytest.mark.parametrize(
    ("words", "described"),
    [([], loss.__doc__.splitlines()[0]), (["loss"], loss.__doc__), (["cost"], host.__doc__)],
    ids=["list", "benchmark", "part"],
)
def test_help_describes_benchmarks_by_their_docstrings(monkeypatch, capsys, words, described):
    monkeypatch.setattr("sys.argv", ["bench", *words, "--help"])

    with pytest.raises(SystemExit, match="0"):
        main()

    assert " ".join(described.split()) in " ".join(capsys.readouterr().out.split())
