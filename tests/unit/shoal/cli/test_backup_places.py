"""`shoal restore PLACE` and `shoal backup verify PLACE` choose a schedule's backup."""

import argparse
import asyncio

import pytest

from shoal.cli.backup import files, places
from shoal.model.errors import InvalidArgument, NotFound

OLD, NEW = (f"shoal-aaaaaaaaaaaa-2020010{day}T030000Z.backup" for day in (1, 2))
OTHER = "shoal-abbbbbbbbbbb-20200103T030000Z.backup"
STRAYS = ("volumes", f"{OTHER}.partial", "shoal-cccccccccccc-20209999T030000Z.backup")


def chosen(*words) -> str:
    parser = argparse.ArgumentParser()
    files.add_file_arguments(parser)
    places.add_choice_arguments(parser)
    arguments = parser.parse_args(map(str, words), argparse.Namespace(passphrase="secret"))
    asyncio.run(places.choose_file(arguments))
    return arguments.file


@pytest.fixture
def place(tmp_path):
    for name in (OLD, NEW, *STRAYS):
        (tmp_path / name).touch()
    return tmp_path


def test_place_gives_its_newest_backup_up_to_a_time_and_says_which(place, capsys) -> None:
    assert chosen(place) == chosen(f"{place}/") == str(place / NEW)
    assert NEW in capsys.readouterr().out
    assert chosen(place, "--at", "2020-01-02 03:00 UTC") == str(place / NEW)
    assert chosen(place, "--at", "2020-01-02 02:59 UTC") == str(place / OLD)
    with pytest.raises(NotFound, match="first is of 2020-01-01"):
        chosen(place, "--at", "2019-12-01")


def test_place_of_several_clusters_lists_them_until_one_is_chosen(place) -> None:
    (place / OTHER).touch()
    for flags in ((), ("--cluster-id", "a"), ("--at", "2020-01-02 12:00 UTC")):
        with pytest.raises(
            InvalidArgument, match=r"abbbbbbbbbbb  1 backup.*\n  a{12}  2 backups"
        ):
            chosen(place, *flags)
    assert chosen(place, "--cluster-id", "ab") == str(place / OTHER)
    assert chosen(place, "--cluster-id", "a" * 25) == str(place / NEW)
    with pytest.raises(NotFound, match="no backup of cluster 'x'"):
        chosen(place, "--cluster-id", "x")


def test_place_without_backups_is_refused(tmp_path) -> None:
    with pytest.raises(NotFound, match="has no scheduled backup"):
        chosen(tmp_path)


def test_file_or_pipe_stays_as_it_is_and_takes_no_time(place, capsys) -> None:
    for file in ("-", str(place / OLD), str(place / "missing")):
        assert chosen(file) == file
        with pytest.raises(InvalidArgument, match="leave them out"):
            chosen(file, "--at", "2h")
    assert not capsys.readouterr().out


def test_file_from_the_future_is_not_the_newest_unless_all_are(place, capsys) -> None:
    future = place / NEW.replace("2020", "2999")
    future.touch()
    assert chosen(place) == str(place / NEW)
    assert f"skipped {future}" in capsys.readouterr().err
    for name in (OLD, NEW):  # as on a new host whose clock is not set yet
        (place / name).unlink()
    assert chosen(place) == str(future)
    assert not capsys.readouterr().err
