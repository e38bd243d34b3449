"""Container spec templates, sizes, durations and defaults."""

from datetime import timedelta

import pytest

from shoal.model.container import DriverConfig, Mount, VolumeOptions
from shoal.model.defaults import (
    Mode,
    history_limit,
    job_size,
    mode_of,
    restart_rule,
    stop_grace_period,
    update_rule,
)
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import go_duration, parse_duration, parse_size
from shoal.model.services.template import Context, expand, expand_container
from shoal.model.spec.service import (
    Global,
    GlobalJob,
    ReplicatedJob,
    ServiceMode,
    UpdateConfig,
)
from shoal.model.spec.task import ContainerSpec, RestartPolicy, TaskSpec
from shoal.model.states import FailureAction, RestartCondition, UpdateOrder
from tests.builders import SECOND, make_spec

CONTEXT = Context(
    service_id="sid",
    service_name="web",
    service_labels={"tier": "front", "a.b": "dotted"},
    node_id="nid",
    node_hostname="host",
    task_id="tid",
    task_name="web.3.tid",
    task_slot="3",
)


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("plain", "plain"),
        ("{{.Service.ID}}/{{.Service.Name}}", "sid/web"),
        ("{{.Node.ID}}-{{ .Node.Hostname }}", "nid-host"),
        ("{{.Node.Platform.OS}} {{.Node.Platform.Architecture}}", "linux x86_64"),
        ("{{.Task.ID}} {{.Task.Name}} {{- .Task.Slot -}}", "tid web.3.tid3"),
        ("a \n{{- .Task.Slot -}}\n b {{.Task.Slot -}} \n", "a3b 3"),
        (r'{{join "\n" "a\"" `b\n`}}', 'a"\nb\\n'),
        ('<{{index .Service.Labels "none"}}>', "<>"),
        ('{{index .Service.Labels "a.b"}}', "dotted"),
        ("{{index .Service.Labels `tier`}}", "front"),
        ("{{.Service.Labels.tier}}", "front"),
        ('{{join "-" .Service.Name .Task.Slot "x"}}', "web-3-x"),
        ('{{"literal"}}', "literal"),
        ('{{`{{.Other}}`}} {{ "}}" }}', "{{.Other}} }}"),
    ],
)
def test_placeholders_are_expanded(text: str, expanded: str) -> None:
    assert expand(text, CONTEXT) == expanded


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("{{.Service.Nmae}}", ".Service.Nmae is not one of .Service.ID, "),
        ("{{.Service.Labels.none}}", "the service has no label none"),
        ("{{if .Task.Slot}}x{{end}}", "{{if .Task.Slot}} is not understood"),
    ],
)
def test_invalid_placeholder_is_explained(text: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        expand(text, CONTEXT)
    assert sentence in str(caught.value)


def test_only_hostname_env_values_and_mounts_are_expanded() -> None:
    slot = "{{.Task.Slot}}"
    spec = ContainerSpec(
        hostname=f"h{slot}",
        env=(f"A={slot}", f"{slot}=kept", "plain"),
        args=(slot,),
        mounts=(
            Mount(
                type="volume",
                source=f"v{slot}",
                target=f"/d{slot}",
                volume_options=VolumeOptions(
                    labels={"l": slot},
                    driver_config=DriverConfig(name="d", options={"o": slot}),
                ),
            ),
            Mount(type="volume", target="/b", volume_options=VolumeOptions(labels={"l": "x"})),
            Mount(type="tmpfs", target="/c"),
        ),
    )
    found = expand_container(spec, CONTEXT)
    assert found.hostname == "h3"
    assert found.env == ("A=3", f"{slot}=kept", "plain")
    assert found.args == (slot,)
    volume = found.mounts[0]
    assert (volume.source, volume.target) == ("v3", "/d3")
    assert volume.volume_options == VolumeOptions(
        labels={"l": "3"}, driver_config=DriverConfig(name="d", options={"o": "3"})
    )
    assert found.mounts[1:] == spec.mounts[1:]


@pytest.mark.parametrize(
    ("text", "size"),
    [("512", 512), ("10m", 10 << 20), ("1.5GiB", 3 << 29), (" 2 kb ", 2048), ("1T", 1 << 40)],
)
def test_sizes_are_parsed(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "m", "1x", "-1m", "1,5g", "9" * 5000, "\u0661m"])
def test_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid size"):
        parse_size(text)


# -- defaults ----------------------------------------------------------------------------------


def test_mode_defaults_to_replicated() -> None:
    assert mode_of(make_spec()) is Mode.REPLICATED
    assert mode_of(make_spec(mode=ServiceMode(global_=Global()))) is Mode.GLOBAL
    assert mode_of(make_spec(mode=ServiceMode(global_job=GlobalJob()))) is Mode.GLOBAL_JOB


@pytest.mark.parametrize(
    ("job", "size"),
    [
        (ReplicatedJob(), (1, 1)),
        (ReplicatedJob(max_concurrent=3), (3, 3)),
        (ReplicatedJob(total_completions=5), (5, 1)),
        (ReplicatedJob(max_concurrent=0, total_completions=5), (5, 5)),
    ],
)
def test_job_completions_and_concurrency_have_defaults(
    job: ReplicatedJob, size: tuple[int, int]
) -> None:
    found = job_size(make_spec(mode=ServiceMode(replicated_job=job)))
    assert (found.completions, found.concurrent) == size


def test_restart_policy_has_defaults() -> None:
    plain = restart_rule(make_spec())
    assert (plain.condition, plain.delay) == (RestartCondition.ANY, timedelta(seconds=5))
    assert (plain.max_attempts, plain.window) == (0, timedelta())
    policy = RestartPolicy(condition="none", delay=0, max_attempts=2, window=3 * SECOND)
    given = restart_rule(make_spec(restart=policy))
    assert (given.condition, given.delay) == (RestartCondition.NONE, timedelta())
    assert (given.max_attempts, given.window) == (2, timedelta(seconds=3))
    job = make_spec(mode=ServiceMode(global_job=GlobalJob()), restart=RestartPolicy())
    assert restart_rule(job).condition is RestartCondition.ON_FAILURE
    assert restart_rule(job).delay == timedelta(seconds=5)


def test_update_and_rollback_settings_have_defaults() -> None:
    absent = update_rule(make_spec())
    assert (absent.parallelism, absent.monitor) == (1, timedelta(seconds=5))
    zero = update_rule(make_spec(update=UpdateConfig()))
    assert zero.parallelism == 0
    assert (zero.failure_action, zero.order) == (FailureAction.PAUSE, UpdateOrder.STOP_FIRST)
    assert zero.deadline == timedelta(minutes=5, seconds=5)
    given = make_spec(
        update=UpdateConfig(monitor=2 * SECOND),
        rollback=UpdateConfig(parallelism=7, delay=SECOND, order="start-first"),
        labels={"shoal.update.deadline": "1.5m"},
    )
    assert update_rule(given).deadline == timedelta(seconds=90)
    back = update_rule(given, rollback=True)
    assert (back.parallelism, back.delay) == (7, timedelta(seconds=1))
    assert back.order is UpdateOrder.START_FIRST
    wrong = make_spec(labels={"shoal.update.deadline": "soon"})
    assert update_rule(wrong).deadline == timedelta(minutes=5, seconds=5)


def test_grace_period_and_history_limit_have_defaults() -> None:
    assert stop_grace_period(TaskSpec()) == timedelta(seconds=10)
    given = TaskSpec(container_spec=ContainerSpec(stop_grace_period=2 * SECOND))
    assert stop_grace_period(given) == timedelta(seconds=2)
    assert history_limit(None) == 5


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (0.0000015, "1.5µs"),
        (0.05, "50ms"),
        (1.5, "1.5s"),
        (30, "30s"),
        (90, "1m30s"),
        (7200, "2h0m0s"),
    ],
)
def test_duration_is_formatted_like_go(seconds: float, text: str) -> None:
    assert go_duration(seconds) == text


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("0", 0),
        ("1h30m", 5400 * SECOND),
        ("1.5s", 3 * SECOND // 2),
        ("1.s", SECOND),
        (".5s", SECOND // 2),
        ("4.35s", 4_350_000_000),
        ("1ms2us3µs4ns", 1_005_004),
        ("2562047h", 2562047 * 3600 * SECOND),
    ],
)
def test_durations_are_parsed(text: str, nanoseconds: int) -> None:
    assert parse_duration(text) == nanoseconds


@pytest.mark.parametrize(
    "text", ["", "5", "soon", "-1s", "1 h", "1x", ".s", "\u0661s", "9" * 10**6]
)
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is no duration such as 500ms or 1h30m"):
        parse_duration(text)


@pytest.mark.parametrize(
    "text", ["2562048h", "99999999999h", "2000000h2000000h", "9" * 10**6 + "s"]
)
def test_durations_have_a_limit(text: str) -> None:
    with pytest.raises(ValueError, match="is longer than 292 years"):
        parse_duration(text)
