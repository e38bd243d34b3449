"""Log drivers and options, and the details attached to each line."""

import pytest

from shoal.model.logs.options import LogSource, log_details, logging_fault, usable_options

LOGGED = LogSource(
    id="ab" * 32,
    name="web",
    image_id="sha256:" + "cd" * 32,
    image="demo/web:1",
    labels={"tier": "front", "team": "a"},
    env=("COLOR=red", "SIZE=1", "BARE"),
)


@pytest.mark.parametrize("driver", ["", "json-file", "local", "none"])
def test_builtin_drivers_are_accepted(driver: str) -> None:
    assert logging_fault(driver, {}) is None


def test_rotation_and_detail_options_are_accepted() -> None:
    said = {"max-size": "10m", "max-file": "3", "compress": "true", "mode": "non-blocking"}
    said |= {"max-buffer-size": "4m", "labels": "a", "env-regex": "^A", "tag": "{{.Name}}"}
    for driver in ("", "json-file", "local", "none"):
        assert logging_fault(driver, said) is None
    assert logging_fault("local", {"compress": "true"}) is None


@pytest.mark.parametrize(
    ("driver", "option", "value", "sentence", "missing"),
    [
        ("json-file", "x", "1", "unknown log opt 'x' for json-file log driver: it has", False),
        ("local", "gelf-address", "a", "unknown log opt 'gelf-address' for local", False),
        ("json-file", "max-size", "huge", "not a size such as 10m", False),
        ("json-file", "max-size", "0", "not a size", False),
        ("json-file", "max-size", "9" * 5000, "not a size", False),
        ("json-file", "max-size", "\u0661\u0660m", "not a size", False),
        ("json-file", "max-file", "0", "not a number of files above 0", False),
        ("json-file", "max-file", "\u00b2", "not a number of files", False),
        ("json-file", "max-file", "9" * 5000, "not a number of files", False),
        ("json-file", "compress", "x", "neither true nor false", False),
        ("json-file", "compress", "true", "set max-size, and max-file above 1", False),
        ("json-file", "mode", "x", "neither blocking nor", False),
        ("json-file", "max-buffer-size", "1m", "applies only to mode=non-blocking", False),
        ("json-file", "tag", "{{.Nope}}", "there are .ID, .FullID", False),
        ("json-file", "labels-regex", "(", "not a valid regular expression", False),
    ],
)
def test_invalid_local_log_option_is_rejected(
    driver: str, option: str, value: str, sentence: str, missing: bool
) -> None:
    found = logging_fault(driver, {option: value})
    assert found is not None
    assert (found.option, found.unsupported) == (option, missing)
    assert sentence in found.sentence


def test_unsupported_driver_error_lists_the_supported_ones() -> None:
    found = logging_fault("splunk", {})
    assert found is not None
    assert found.unsupported
    assert "'splunk' is not supported; there are json-file, local, none, flu" in found.sentence


@pytest.mark.parametrize(
    ("driver", "options"),
    [
        ("syslog", {}),
        ("syslog", {"syslog-address": "tcp+tls://logs:6514", "syslog-format": "rfc5424"}),
        ("syslog", {"syslog-facility": "local3", "mode": "non-blocking", "tag": "{{.Name}}"}),
        ("gelf", {"gelf-address": "udp://192.0.2.1:12201", "gelf-compression-type": "none"}),
        ("fluentd", {"fluentd-async": "true", "cache-max-size": "50m", "cache-max-file": "2"}),
        ("fluentd", {"fluentd-address": "unix:///run/fluent.sock", "labels": "tier"}),
        ("journald", {"cache-disabled": "true"}),
        ("syslog", {"mode": "non-blocking", "max-buffer-size": "4m", "syslog-facility": ""}),
        ("gelf", {"gelf-address": "tcp://192.0.2.1:12201", "gelf-tcp-max-reconnect": "3"}),
        ("fluentd", {"fluentd-async": "false", "fluentd-max-retries": "3"}),
        ("fluentd", {"fluentd-request-ack": "true", "fluentd-retry-wait": "1s500ms"}),
    ],
)
def test_remote_log_driver_options_are_accepted(driver: str, options: dict[str, str]) -> None:
    assert logging_fault(driver, options) is None


@pytest.mark.parametrize(
    ("driver", "option", "value", "sentence", "missing"),
    [
        (
            "syslog",
            "syslog-address",
            "http://a",
            "not an address such as udp://, tcp://",
            False,
        ),
        ("syslog", "syslog-address", "udp://a:x", "is not a valid address", False),
        ("syslog", "syslog-facility", "24", "is not one of kern, user", False),
        ("syslog", "max-size", "1m", "unknown log opt 'max-size' for syslog", False),
        ("syslog", "cache-max-size", "huge", "'cache-max-size': 'huge' is not a size", False),
        ("syslog", "max-buffer-size", "1m", "applies only to mode=non-blocking", False),
        ("gelf", "tag", "x", "'gelf-address': is needed, such as udp://", False),
        ("fluentd", "fluentd-max-retries", "x", "'x' is not a number", False),
        ("fluentd", "fluentd-retry-wait", "soon", "no duration such as 500ms", False),
        ("journald", "syslog-address", "udp://a", "unknown log opt", False),
    ],
)
def test_invalid_remote_driver_option_is_rejected(
    driver: str, option: str, value: str, sentence: str, missing: bool
) -> None:
    found = logging_fault(driver, {option: value})
    assert found is not None
    assert found.unsupported is missing
    assert sentence in found.sentence


def test_gelf_compression_requires_udp() -> None:
    options = {"gelf-address": "tcp://a:1", "gelf-compression-type": "gzip"}
    found = logging_fault("gelf", options)
    assert found is not None
    assert "gelf-address=udp" in found.sentence


def test_details_contain_selected_labels_and_variables() -> None:
    assert log_details({}, LOGGED) == {}
    assert log_details({"labels": "tier,none", "env": "COLOR,BARE"}, LOGGED) == {
        "tier": "front",
        "COLOR": "red",
    }
    assert log_details({"labels-regex": "^te", "env-regex": "S"}, LOGGED) == {
        "team": "a",
        "SIZE": "1",
    }


def test_tag_template_can_use_labels() -> None:
    tag = '{{index .ContainerLabels "tier"}}{{ index .ContainerLabels `no` }}{{.ContainerName}}'
    assert logging_fault("local", {"tag": tag}) is None
    assert log_details({"tag": tag}, LOGGED) == {"tag": "front/web"}


def test_tag_template_expands_container_fields() -> None:
    tag = "{{.Name}}/{{ .ID }}/{{.ImageName}}/{{.ImageID}}"
    said = log_details({"tag": tag}, LOGGED)["tag"]
    assert said == "web/abababababab/demo/web:1/cdcdcdcdcdcd"
    assert log_details({"tag": "{{.FullID}} {{.ImageFullID}} {{.DaemonName}}"}, LOGGED) == {
        "tag": f"{LOGGED.id} {LOGGED.image_id} docker"
    }


def test_backtracking_regex_still_selects_labels() -> None:
    labels = {"a" * 99: "all", "a" * 99 + "!": "nearly"}
    source = LogSource(id="", name="", image_id="", image="", labels=labels)
    assert list(log_details({"labels-regex": "(a+)+$"}, source).values()) == ["all"]


@pytest.mark.parametrize(
    "pattern", ["^((?!IZ).)*$", "^(?:(?!IZ|KEY|PASS).)+$", "^(?!.*(IZ|TOKEN|PASSWORD|KEY)).*$"]
)
def test_negative_lookahead_regex_excludes_a_word(pattern: str) -> None:
    assert logging_fault("local", {"env-regex": pattern}) is None
    assert log_details({"env-regex": pattern}, LOGGED) == {"COLOR": "red"}


def test_a_match_that_times_out_is_reported_in_the_details() -> None:
    labels = {"a": "short", "a" * 99 + "!": "slow"}
    source = LogSource(id="", name="", image_id="", image="", labels=labels)
    details = log_details({"labels-regex": "(?=a)(a|aa)+$"}, source)
    assert details["a"] == "short"
    assert "takes too long" in details["labels-regex-error"]


def test_oversized_stored_regex_is_dropped_from_the_options() -> None:
    stored = {"env-regex": "a{999999}", "labels-regex": "^t", "tag": "("}
    assert logging_fault("local", stored) is not None
    assert usable_options(stored) == {"labels-regex": "^t", "tag": "("}
