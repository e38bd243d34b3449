"""What holds for every command: a description, working examples, spellings and safe hints."""

import argparse
import contextlib
import io
import re
import shlex
import socket
import subprocess

import pytest

from shoal.cli import __main__ as cli
from shoal.cli.client import command as connection
from shoal.cli.help.examples import EXAMPLES, examples_of
from shoal.cli.help.levels import NEXT, RARE
from shoal.cli.help.spellings import OTHER_NAMES
from shoal.cli.install.completion import completion_script
from shoal.common.backup import s3
from shoal.model.errors import ClusterError, InvalidArgument

ROOT = cli.build_parser({verb.name for verb in cli.VERBS})


def below(parser):
    for command in parser.commands.values():
        yield command
        yield from below(command)


COMMANDS = {command.prog.removeprefix("shoal "): command for command in below(ROOT)}
LINES = EXAMPLES.strip().splitlines()


@pytest.fixture(autouse=True)
def _one_parser(monkeypatch):
    monkeypatch.setattr(cli, "_load", lambda *_, **__: ROOT)


@pytest.fixture
def parsed(monkeypatch):
    """Return the arguments that `shoal` would run a command line with."""

    def parse(line):
        found = []
        with monkeypatch.context() as patch:
            patch.setattr(cli, "_run", lambda *call: found.append(call))
            cli.main(shlex.split(line.partition(" < ")[0].removeprefix("shoal ")))
        run, arguments = found[0]
        if "command_line" in arguments:  # the words as typed, which a refusal repeats
            arguments.command_line = ()
        return run, arguments

    return parse


def test_every_command_has_a_description_and_an_example():
    for name, command in COMMANDS.items():
        assert command.description, name
        assert examples_of(command.prog), name
        text = "".join(command.format_help().split())
        assert "".join(command.description.split()) in text, name


@pytest.mark.parametrize(
    ("name", "lost"),
    [
        ("rm", "history"),
        ("app rm", "history"),
        ("app restore", "data"),
        ("cluster recover", "lost"),
        ("node rm", "volumes"),
        ("restore", "cluster state"),
        ("sandbox down", "data"),
        ("secret rm", "values"),
        ("volume move", "old copy"),
        ("volume promote", "writes"),
        ("volume restore", "files"),
        ("volume rm", "data"),
    ],
)
def test_description_of_a_destructive_command_names_what_is_lost(name, lost):
    assert lost in COMMANDS[name].description


class Reached(BaseException):
    """The command has accepted its arguments, and turns to a cluster or a program."""


def reach(*_, **__):
    raise Reached


class NoCluster:
    url = "unix:///none"
    __getattr__ = reach


@pytest.fixture
def laptop(monkeypatch, tmp_path):
    """A project's folder, from which no program starts and no connection leaves."""

    async def nothing(*_):
        pass

    monkeypatch.setattr(subprocess.Popen, "__init__", reach)
    monkeypatch.setattr(socket, "getaddrinfo", reach)
    for method in ("connect", "connect_ex", "bind", "sendto"):
        monkeypatch.setattr(socket.socket, method, lambda own, *_: reach(own.close()))
    monkeypatch.setattr(connection, "connect", lambda _: contextlib.nullcontext(NoCluster()))
    monkeypatch.setattr(connection, "check_version", nothing)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"value\n")))
    variables = dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG"), str(tmp_path))
    secrets = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "SHOAL_BACKUP_PASSPHRASE"
    monkeypatch.setattr("os.environ", variables | dict.fromkeys(secrets, "a-long-secret-value"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text(
        "name: shop\nservices: {web: {image: localhost/web}}"
    )
    (tmp_path / ".env").write_text("KEY=value\n")
    for name in ("key.pem", "cert.pem", "logo.png"):
        (tmp_path / name).write_text("-----BEGIN CERTIFICATE-----\n")


@pytest.mark.usefixtures("laptop")
@pytest.mark.parametrize("line", LINES)
def test_example_is_not_refused_as_it_stands(parsed, line):
    run, arguments = parsed(line)
    assert not {"URL", "FILE", "NAME", "HOST", "APP"} & set(line.split())
    if "s3://" in line:  # the leader checks this, not the command
        assert s3._endpoint(arguments.s3_endpoint)
    if "--cluster" not in COMMANDS[line.split()[1]]._option_string_actions:
        return  # it would work on this machine
    with contextlib.suppress(Reached):
        try:
            run(arguments)
        except* InvalidArgument:
            raise
        except* Reached, ClusterError:  # such as a saved cluster that does not exist
            pass


def test_help_shows_one_spelling():
    for name, command in COMMANDS.items():
        text = command.format_help()
        assert not re.search(r"(?m)^ +(list|remove)  |\((list|remove)\)|--remove ", text), name
        assert not re.search(r"(-a|-p|--name) APP", text), name


def test_connection_flags_take_one_line(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for name, command in COMMANDS.items():
        lines = [line for line in command.format_help().splitlines() if "--context" in line]
        assert len(lines) == ("--context" in command._option_string_actions), name
        assert all(re.match("connection: --cluster .* -H .* --all$", line) for line in lines), (
            name
        )


def test_tables_name_existing_commands():
    others = {f"{name.rpartition(' ')[0]} {to}".strip() for name, to in OTHER_NAMES.items()}
    assert {*NEXT, *RARE, *others} <= COMMANDS.keys()
    assert not OTHER_NAMES.keys() & COMMANDS.keys()


def test_rare_subcommands_follow_the_common_ones():
    for name, group in COMMANDS.items():
        text = group.format_help()
        names = sorted(group.commands, key=lambda word: text.index(f"\n  {word} "))
        are_rare = [f"{name} {word}" in RARE for word in names]
        assert are_rare == sorted(are_rare), name


def test_completion_has_every_command():
    script = completion_script("bash")
    for name in COMMANDS:
        assert f"_shoal_{re.sub('[ -]', '_', name)}_option_strings=" in script


def test_completion_offers_no_hidden_name():
    offered = re.findall(
        r"(?m)^_shtab_(\w+)_pos_0_choices=\((.*)\)$", completion_script("bash")
    )
    words = {name: text.split() for name, text in offered}
    assert words["shoal"] == [verb.name for verb in cli.VERBS]
    assert words["shoal_env"] == ["set", "unset", "ls", "import", "copy", "apply"]


def test_names_and_help_have_no_color_codes(monkeypatch):
    """On a terminal, Python 3.14.0 colors `prog`, by which examples and names are found."""
    monkeypatch.setenv("FORCE_COLOR", "1")
    for command in below(cli.build_parser({"ingress"})):
        assert not command.color
        assert "\x1b" not in command.prog + command.format_help()


@pytest.mark.parametrize(
    "name", [name for name in COMMANDS if name.split()[-1] in ("ls", "rm")]
)
def test_list_and_remove_mean_ls_and_rm(parsed, name):
    line = examples_of(f"shoal {name}")[0]
    longer = name[:-2] + {"ls": "list", "rm": "remove"}[name[-2:]]
    assert parsed(line.replace(name, longer, 1)) == parsed(line)


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("ls", "ps"),
        ("-H ssh://a list shop", "ps shop -H ssh://a"),
        ("env rm KEY", "env unset KEY"),
        ("env --app shop remove KEY", "env unset KEY --app shop"),
        ("secret unset key", "secret rm key"),
        ("backup ls", "backup status"),
        ("--context a backup list --json", "backup status --json --context a"),
        ("cluster remove prod", "cluster forget prod"),
        ("ingress certificates --json list", "ingress certificates ls --json"),
        ("dns --json list", "dns ls --json"),
        ("alerts --json --all list", "alerts ls --all --json"),
        ("deploy -p shop", "deploy --app shop"),
        ("deploy --na shop", "deploy -a shop"),
    ],
)
def test_other_spelling_runs_the_same_command(parsed, line, meant):
    assert parsed(line) == parsed(meant)


@pytest.mark.parametrize("word", ["rm", "remove"])
def test_sandbox_is_not_deleted_by_a_hidden_name(parsed, capsys, word):
    """`sandbox down` asks nothing and needs no argument, unlike `rm` elsewhere."""
    with pytest.raises(SystemExit):
        parsed(f"sandbox {word}")
    assert "did you mean 'shoal sandbox down'?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "argument", "value"),
    [
        ("backup rm", "file", "rm"),
        ("backup remove", "file", "remove"),
        ("backup --context list out.backup", "file", "out.backup"),
        ("ps list", "target", "list"),
        ("rm remove", "app", "remove"),
        ("env ls list", "name", "list"),
        ("env --app list ls", "app_flag", "list"),
        ("audit remove", "words", ["remove"]),
        ("node label list", "node", "list"),
        ("alerts rm list", "name", "list"),
        ("exec web ls", "program", ["ls"]),
        ("export list", "directory", "list"),
    ],
)
def test_argument_is_not_taken_for_a_command(parsed, line, argument, value):
    assert str(vars(parsed(line)[1])[argument]) == str(value)


PAIRS = re.findall(
    r"(\w+)/(\w+)",
    """
    add/remove add/rm move/remove on/off up/down start/stop open/close promote/demote
    import/export upgrade/downgrade pause/resume grant/revoke login/logout enable/disable
    keep/drop keep/remove keep/delete with/without min/max attach/detach before/after
    since/until oldest/newest backup/restore drain/activate from/to
    """,
)
NEGATIONS = ("no-", "no", "non-", "un", "de", "dis", "in", "skip-", "without-")


def opposites(word):
    parts = word.split("-")
    for one, other in (*PAIRS, *map(reversed, PAIRS)):
        if one in parts:
            yield "-".join(other if part == one else part for part in parts)
    if negated := re.fullmatch(r"(no-|skip-|un(?!til)|dis(?=con)|in(?=sec))(.+)", word):
        yield negated[2]
    elif len(word) > 2 and not word.startswith(("no", "de", "in", "un", "di")):
        yield from (negation + word for negation in NEGATIONS)
        yield f"no-{word[:-1]}"  # with a typo
    else:
        yield f"no-{word}"


def hint_of(capsys, check, *arguments):
    try:
        check(*arguments)
    except argparse.ArgumentError as error:
        text = str(error)
    except SystemExit:
        text = capsys.readouterr().err
    else:
        return ""
    return "".join(re.findall(r"did you mean (?:--|'shoal )?(.*?)'?\?", text))


def test_no_hint_suggests_the_opposite_command_or_choice(capsys):
    choices = [
        (command, action, str(word))
        for command in (ROOT, *COMMANDS.values())
        for action in command._actions
        for word in action.choices or ()
    ]
    wrong = [
        f"{command.prog} {typed}: {word}"
        for command, action, word in choices
        for typed in opposites(word)
        if hint_of(capsys, command._check_value, action, typed).split()[-1:] == [word]
    ]
    assert wrong == []


def test_no_hint_suggests_the_opposite_flag(capsys):
    # Among the fewest other flags, a flag is the most likely to be suggested.
    by_size = sorted(COMMANDS.values(), key=lambda command: -len(command._actions))
    owners = {flag: command for command in by_size for flag in command._option_string_actions}
    wrong = [
        f"{command.prog} --{typed}: {flag}"
        for flag, command in owners.items()
        for typed in opposites(flag[2:])
        if flag[1] == "-" and hint_of(capsys, command._reject, [f"--{typed}"]) == flag[2:]
    ]
    assert wrong == []
