"""The autoscaling settings of a service, and the labels that store them. Pure."""

import re
from collections.abc import Mapping
from datetime import timedelta
from functools import lru_cache

import msgspec

from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.formats.numbers import parse_integer_in_range
from shoal.model.formats.units import parse_long_duration
from shoal.model.formats.wording import did_you_mean
from shoal.model.shoal_labels import is_on
from shoal.model.spec.service import ServiceSpec

SCALE_KEY = "x-shoal-scale"
SCALE_LABEL = "io.shoal.scale"
"""Service label (`min=1,max=8,cpu=70%`): [Autoscaling](docs/guides/autoscaling.md) settings.
Set by `x-shoal-scale`.
"""
MANUAL_LABEL = "io.shoal.scale.manual"
"""Service label (`true`): Pauses autoscaling. Set by `shoal scale` and `docker service scale`.
"""
KEYS = ("min", "max", "cpu", "requests", "idle")
MAX_REPLICAS = 1000
DEFAULT_CPU = 70.0
DEFAULT_IDLE = timedelta(minutes=15)
MIN_IDLE = timedelta(seconds=5)
_MAX_LENGTH = 200
_NUMBER = re.compile(r"\d{1,7}(\.\d{1,6})?|\.\d{1,6}", re.ASCII)


class ScaleSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The limits and targets of an autoscaled service.

    Attributes:
        cpu: the target per replica, in percent of `cpu_allowance`; 0 for none.
        requests: the target per replica, in requests a second; 0 for none.
        idle: how long the service runs without requests; None unless `min` is 0.
    """

    min: int = 1
    max: int = 1
    cpu: float = 0.0
    requests: float = 0.0
    idle: timedelta | None = None

    def awake(self, replicas: int) -> int:
        """Return the nearest number within the limits that is not 0."""
        return min(max(replicas, self.min, 1), self.max)


class InvalidSetting(ValueError):
    """A wrong setting; `key` is empty if the error concerns no single one."""

    def __init__(self, key: str, sentence: str) -> None:
        super().__init__(f"{key}: {sentence}" if key else sentence)
        self.key = key
        self.sentence = sentence


def scale_settings(spec: ServiceSpec) -> ScaleSettings | None:
    """Return a service's settings, also during a manual override; None without valid ones."""
    text = spec.labels.get(SCALE_LABEL)
    if text is None or len(text) > _MAX_LENGTH or mode_of(spec) is not Mode.REPLICATED:
        return None
    return _valid_settings(text)


def active_scale_settings(spec: ServiceSpec) -> ScaleSettings | None:
    """Return a service's settings, unless a user's `scale` overrides them."""
    settings = scale_settings(spec)
    return None if settings is None or is_on(spec.labels, MANUAL_LABEL) else settings


def most_replicas(spec: ServiceSpec) -> int:
    """Return the highest number of replicas that a replicated service can get."""
    settings = active_scale_settings(spec)
    return replicas_of(spec) if settings is None else settings.max


def cpu_allowance(spec: ServiceSpec) -> float:
    """Return the cores that are 100% of a replica: its reservation, else its limit, else 1."""
    resources = spec.task_template.resources
    for given in (resources.reservations, resources.limits) if resources else ():
        if given is not None and given.nano_cpus > 0:
            return given.nano_cpus / 1e9
    return 1.0


@lru_cache(maxsize=1024)
def _valid_settings(text: str) -> ScaleSettings | None:
    try:
        return parse_label(text)
    except InvalidSetting:
        return None


def parse_label(text: str) -> ScaleSettings:
    """Parse the value of `SCALE_LABEL`, or raise `InvalidSetting`."""
    if len(text) > _MAX_LENGTH:
        raise InvalidSetting("", f"is longer than {_MAX_LENGTH} characters")
    values: dict[str, str] = {}
    for item in filter(str.strip, text.split(",")):
        key, equals, value = item.partition("=")
        key = key.strip().lower()
        if not equals:
            raise InvalidSetting("", f"expected settings such as max=8,cpu=70%, not {item!r}")
        if key not in KEYS:
            hint = did_you_mean(key, KEYS) or f"use {', '.join(KEYS)}"
            raise InvalidSetting("", f"unknown setting {key!r}: {hint}")
        if key in values:
            raise InvalidSetting(key, "is given twice")
        values[key] = value
    return parse_settings(values)


def label_text(values: Mapping[str, str]) -> str:
    """Return the label for valid settings by key, as the user wrote them."""
    return ",".join(f"{key}={values[key].strip()}" for key in KEYS if key in values)


def parse_settings(values: Mapping[str, str]) -> ScaleSettings:
    """Parse settings by key and apply the defaults, or raise `InvalidSetting`."""
    given = {key: value.strip().lower() for key, value in values.items()}
    least = _count("min", given.get("min", "1"), 0)
    cpu = _percent(given["cpu"]) if "cpu" in given else 0.0
    requests = _rate(given["requests"]) if "requests" in given else 0.0
    idle = _idle(given["idle"]) if "idle" in given else None
    if idle is not None and least:
        raise InvalidSetting("idle", "needs min: 0, which lets the service sleep")
    if "max" not in given and (least or cpu or requests):
        raise InvalidSetting("max", "is missing: give the highest number of replicas")
    most = _count("max", given.get("max", "1"), 1)
    if most < least:
        raise InvalidSetting("max", f"must be at least min, which is {least}, not {most}")
    if not (cpu or requests) and most > max(least, 1):
        cpu = DEFAULT_CPU
    idle = None if least else idle or DEFAULT_IDLE
    return ScaleSettings(min=least, max=most, cpu=cpu, requests=requests, idle=idle)


def _count(key: str, text: str, least: int) -> int:
    count = parse_integer_in_range(text, least, MAX_REPLICAS)
    if count is None:
        raise _expected(key, f"a whole number from {least} to {MAX_REPLICAS}", text)
    return count


def _percent(text: str) -> float:
    number = text.removesuffix("%").rstrip()
    if number == text or not _NUMBER.fullmatch(number) or float(number) < 1:
        raise _expected("cpu", "a percentage of 1% or more, such as 70%", text)
    return float(number)


def _rate(text: str) -> float:
    if not _NUMBER.fullmatch(text) or not float(text):
        raise _expected("requests", "the requests a second for one replica, such as 20", text)
    return float(text)


def _idle(text: str) -> timedelta:
    expected = f"a duration of {MIN_IDLE.seconds}s or more, such as 15m or 2h"
    try:
        idle = timedelta(microseconds=parse_long_duration(text[:_MAX_LENGTH]) / 1000)
    except ValueError:
        raise _expected("idle", expected, text) from None
    if idle < MIN_IDLE or len(text) > 40:
        raise _expected("idle", expected, text)
    return idle


def _expected(key: str, expected: str, text: str) -> InvalidSetting:
    return InvalidSetting(key, f"expected {expected}, not {text[:40]!r}")
