"""Log drivers that forward lines to a log server: addresses and valid options. Pure.

Names and defaults match Docker's `fluentd`, `gelf`, `journald` and `syslog` drivers. The agent
buffers lines on disk until they are sent, so containers run even while the log server is down.
Retry and buffer options are therefore accepted but ignored.
"""

from collections.abc import Callable, Mapping
from urllib.parse import SplitResult, urlsplit

import msgspec

from shoal.model.formats.numbers import parse_bool, parse_integer
from shoal.model.formats.units import parse_duration, parse_size

_NAMED_FACILITIES = (
    *("kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron"),
    *("authpriv", "ftp"),
)
FACILITIES: Mapping[str, int] = {
    **{name: number for number, name in enumerate(_NAMED_FACILITIES)},
    **{f"local{number}": 16 + number for number in range(8)},
}
SYSLOG_FORMATS = ("", "rfc3164", "rfc5424", "rfc5424micro")
COMPRESSIONS = ("gzip", "zlib", "none")
JOURNAL_SOCKET = "/run/systemd/journal/socket"


class Address(msgspec.Struct, frozen=True):
    """Where to send lines: `udp`, `tcp` or `tls` to a port, `unix` or `unixgram` to a path."""

    kind: str
    host: str = ""
    port: int = 0
    path: str = ""


class InvalidOption(ValueError):
    """An option has an invalid value. The message says what would be right."""


def _syslog_address(options: Mapping[str, str]) -> Address:
    given = options.get("syslog-address", "")
    if not given:
        return Address("unixgram", path="/dev/log")
    return _parse_address(given, {"udp": 514, "tcp": 514, "tcp+tls": 514}, ("unix", "unixgram"))


def _gelf_address(options: Mapping[str, str]) -> Address:
    given = options.get("gelf-address", "")
    if not given:
        raise InvalidOption("is needed, such as udp://192.0.2.1:12201")
    return _parse_address(given, {"udp": 0, "tcp": 0})


def _fluentd_address(options: Mapping[str, str]) -> Address:
    given = options.get("fluentd-address", "") or "127.0.0.1:24224"
    full = given if "://" in given else f"tcp://{given}"
    return _parse_address(full, {"tcp": 24224, "tls": 24224}, ("unix",))


def _journald_address(options: Mapping[str, str]) -> Address:
    del options
    return Address("unixgram", path=JOURNAL_SOCKET)


def _parse_address(
    text: str, ports: Mapping[str, int], sockets: tuple[str, ...] = ()
) -> Address:
    """Parse an address with one of these schemes; a port is required if the default is 0."""
    kinds = ", ".join(f"{kind}://" for kind in (*ports, *sockets))
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError as error:
        raise InvalidOption(f"{text!r} is not a valid address: {error}") from error
    if url.scheme in sockets and url.path.strip("/"):
        return Address(url.scheme, path=url.path)
    if url.scheme not in ports or not _has_no_path(url):
        raise InvalidOption(f"{text!r} is not an address such as {kinds}")
    port = port or ports[url.scheme]
    if not url.hostname or not port:
        raise InvalidOption(f"{text!r} must have a host and a port")
    return Address(url.scheme.removeprefix("tcp+"), host=url.hostname, port=port)


def _has_no_path(url: SplitResult) -> bool:
    return not (url.path.strip("/") or url.query or url.fragment)


Check = Callable[[str], str]
"""Returns what is wrong with an option's value; "" if it is valid."""


def _one_of(*allowed: str) -> Check:
    valid = ", ".join(filter(None, allowed))
    return lambda value: "" if value in allowed else f"{value!r} is not one of {valid}"


def _check_bool(value: str) -> str:
    return "" if parse_bool(value) is not None else f"{value!r} is neither true nor false"


def _check_duration(value: str) -> str:
    try:
        parse_duration(value)
    except ValueError as error:
        return str(error)
    return ""


def _check_integer(value: str) -> str:
    return "" if parse_integer(value) is not None else f"{value!r} is not a number"


def _check_size(value: str) -> str:
    try:
        parse_size(value)
    except ValueError:
        return f"{value!r} is not a size such as 1m"
    return ""


def _accept_any(value: str) -> str:
    del value
    return ""


class Driver(msgspec.Struct, frozen=True):
    """How to check a driver's options.

    Attributes:
        address: returns the log server's address from the options.
        checks: for each other option, a function that checks its value.
    """

    address: Callable[[Mapping[str, str]], Address]
    address_option: str = ""
    checks: Mapping[str, Check] = {}


FORWARDING_DRIVERS: Mapping[str, Driver] = {
    "fluentd": Driver(
        _fluentd_address,
        "fluentd-address",
        {
            "fluentd-sub-second-precision": _check_bool,
            "fluentd-request-ack": _check_bool,
            "fluentd-async": _check_bool,
            "fluentd-async-reconnect-interval": _check_duration,
            "fluentd-buffer-limit": _check_size,
            "fluentd-max-retries": _check_integer,
            "fluentd-read-timeout": _check_duration,
            "fluentd-retry-wait": _check_duration,
            "fluentd-write-timeout": _check_duration,
        },
    ),
    "gelf": Driver(
        _gelf_address,
        "gelf-address",
        {
            "gelf-compression-type": _one_of(*COMPRESSIONS),
            "gelf-compression-level": _one_of(*map(str, range(-1, 10))),
            "gelf-tcp-max-reconnect": _check_integer,
            "gelf-tcp-reconnect-delay": _check_integer,
        },
    ),
    "journald": Driver(_journald_address),
    "syslog": Driver(
        _syslog_address,
        "syslog-address",
        {
            "syslog-facility": _one_of(*FACILITIES, *map(str, range(24))),
            "syslog-format": _one_of(*SYSLOG_FORMATS),
            "syslog-tls-ca-cert": _accept_any,
            "syslog-tls-cert": _accept_any,
            "syslog-tls-key": _accept_any,
            "syslog-tls-skip-verify": _accept_any,
        },
    ),
}


def options_of_driver(driver: str) -> frozenset[str]:
    """Return the names of all options that belong to this driver only."""
    own = FORWARDING_DRIVERS[driver]
    address = {own.address_option} if own.address_option else set[str]()
    return frozenset(address | set(own.checks))


def first_invalid_option(driver: str, options: Mapping[str, str]) -> tuple[str, str] | None:
    """Return the first invalid driver-specific option, and its error."""
    own = FORWARDING_DRIVERS[driver]
    try:
        address = own.address(options)
    except InvalidOption as wrong:
        return own.address_option, str(wrong)
    for option, value in options.items():
        if value and (fault := own.checks.get(option, _accept_any)(value)):
            return option, fault
        for prefix, kind in (("gelf-compression", "udp"), ("gelf-tcp", "tcp")):
            if option.startswith(prefix) and address.kind != kind:
                return option, f"applies only to gelf-address={kind}://..."
    return None
