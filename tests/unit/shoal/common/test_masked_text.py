"""Masking credentials and stored values in messages."""

import json
import shlex
from urllib.parse import quote, quote_plus

import pytest
from yarl import URL

from shoal.common.error_text import printable, shortened
from shoal.common.masked_text import (
    TextMask,
    mask_credentials,
    mask_passwords,
    masking_errors,
    possible_secrets,
)
from shoal.model.errors import InvalidArgument


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://me:secret@a.example/b", "http://me:xxxxx@a.example/b"),
        ("http://me:sec@ret@a.example/b@c", "http://me:xxxxx@a.example/b@c"),
        ("http://:secret@a.example", "http://:xxxxx@a.example"),
        ("//me:sec?ret#@nas.lan/a", "//me:xxxxx@nas.lan/a"),
        ("http://me@a.example:80/b:c@d", "http://me@a.example:80/b:c@d"),
        ("http://a.example:80/?b=c@d", "http://a.example:80/?b=c@d"),
        ("//a:secret@nas/a of //b:secret@nas", "//a:xxxxx@nas/a of //b:xxxxx@nas"),
    ],
)
def test_passwords_are_masked(url: str, shown: str) -> None:
    assert mask_passwords(url) == shown


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("http://me:secret@p.example:1", "http://xxxxx:xxxxx@p.example:1"),
        ("http://me:sec/r@t@p.example:1", "http://xxxxx:xxxxx@p.example:1"),
        ("http://me@p.example", "http://xxxxx:xxxxx@p.example"),
        ("me:secret@p.example", "xxxxx:xxxxx@p.example"),
        ("http://p.example", "http://p.example"),
        ("http://@p.example", "http://@p.example"),
        ("", ""),
    ],
)
def test_proxy_username_and_password_are_masked(address: str, shown: str) -> None:
    assert mask_credentials(address) == shown


def masked(text: str, public: str = "", **variables: str) -> str:
    mask = TextMask({value: f"${{{name}}}" for name, value in variables.items()})
    return mask.apply(text, public)


@pytest.mark.parametrize("value", ["paid for/größe&1", "paid'\"\\$x", "paid\n\tfor+it"])
@pytest.mark.parametrize(
    "spelling",
    [
        *(str, repr, ascii, json.dumps, shlex.quote, printable, quote, quote_plus),
        lambda value: quote(value, safe=""),
        lambda value: repr(f"'{value}\""),
        lambda value: json.dumps(shlex.quote(value), ensure_ascii=False),
        lambda value: " ".join(value.split()),
    ],
)
def test_encoded_and_escaped_values_are_masked(value, spelling):
    shown = masked(f"cannot use {spelling(value)}: 404", KEY=value)
    assert "${KEY}" in shown
    assert "paid" not in shown
    assert shown.endswith(": 404")


def test_value_is_masked_in_a_url_that_the_http_client_has_normalized():
    url = URL("https://maps.test/?key=paid for/größe")
    assert masked(str(url), KEY="paid for/größe") == "https://maps.test/?key=${KEY}"


@pytest.mark.parametrize("value", ["", " ", "1", "web", "true", "False", "localhost", "task"])
def test_short_and_common_values_leave_a_sentence_alone(value):
    text = "task web.1 failed (1): 'web' takes 'true' or 'False' at localhost, not a='1'"
    assert masked(text, A=value) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("the registry refuses the password", "the registry refuses the password"),
        ("wrong password: try again", "wrong password: try again"),
        ("no file /etc/passwords or /password.txt", "no file /etc/passwords or /password.txt"),
        ("'password' and \"password\"", "'${A}' and \"${A}\""),
        ("https://a.test/password?key=password: 404", "https://a.test/${A}?key=${A}: 404"),
        ("db://me:password@db", "db://me:xxxxx@db"),
    ],
)
def test_word_is_masked_only_where_it_stands_as_a_value(text, shown):
    assert masked(text, A="password") == shown


def test_short_value_is_not_masked_inside_an_id():
    assert (
        masked("task 77a3f9c1: a3f9 and k%3Da3f9", A="a3f9")
        == "task 77a3f9c1: ${A} and k%3D${A}"
    )


def test_values_that_contain_or_overlap_each_other_leave_no_rest():
    values = {"A": "key-12345", "B": "key-12345-678", "C": "678-and-more"}
    assert masked("key-12345-678 key-12345", **values) == "${B} ${A}"
    assert masked("key-12345-678-and-more", **values) == "${B}${C}"


def test_line_of_a_value_and_password_of_a_url_are_masked_alone():
    values = {"PEM": "BEGIN\nMIIEvQIBADAN\nEND", "URL": "db://me:s3cret%21pw@db/?key=k3y"}
    assert masked("line MIIEvQIBADAN, s3cret!pw", **values) == "line ${PEM}, ${URL}"
    assert masked(mask_passwords(values["URL"]), **values) == "${URL}"


def test_shortened_values_are_masked():
    value = "".join(f"k{number}" for number in range(1000))
    assert masked(shortened(f"a {value} b"), A=value) == "a ${A} [...] ${A} b"
    assert masked(f"{value[:80]!r} is no name", A=value) == "'${A}' is no name"
    assert masked(f"got {value[:15]}…", A=value) == "got ${A}…"


def test_mask_does_not_confirm_a_guess_of_the_next_character():
    guesses = (f"postgres://app:{guess}..." for guess in "ab")
    assert len({masked(guess, A="postgres://app:a1b2c3@db") for guess in guesses}) == 1


def test_public_values_and_earlier_masks_stay():
    assert masked("image shop:1.2.3", "shop:1.2.3", TAG="1.2.3") == "image shop:1.2.3"
    assert masked("${DB_PASSWORD}", DB_PASSWORD="s3cret!", A="DB_PASSWORD") == "${DB_PASSWORD}"


def test_credential_is_masked_whatever_its_length():
    assert TextMask({"ab": "*", "": "*"}, everywhere=True).apply("bad cab") == "bad c*"


def test_masked_error_keeps_its_refusals():
    with pytest.raises(InvalidArgument) as raised, masking_errors({"A": "paid-for-key"}):
        raise InvalidArgument.listing(["no paid-for-key", "no image"])
    assert (str(raised.value), raised.value.refusals) == (
        "no ${A}\nno image",
        ["no ${A}", "no image"],
    )


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("cannot reach redis://:p@ss@cache:6379", "cannot reach redis://:xxxxx@cache:6379"),
        (
            "amqp://a:b@mq failed for me@example.com",
            "amqp://a:xxxxx@mq failed for me@example.com",
        ),
        ("http://db:5432 refused me@example.com", ""),
        ('{"url":"http://db:5432","user":"me@example.com"}', ""),
        ("docker-image://alpine:3@sha256:0123", ""),
    ],
)
def test_unknown_password_of_a_url_is_masked(text: str, shown: str) -> None:
    assert TextMask({}).apply(text) == (shown or text)


@pytest.mark.parametrize(
    ("entry", "is_secret"),
    [
        ("DB_PASSWORD=letmein", True),
        ("PASSWORD_DB=my.own.words", True),
        ("SECRET_KEY_BASE=12345", True),
        ("HOOK=https://hooks.example.com/T01/xyz", True),
        ("DB=postgres://shop:pw@db", True),
        ("SEED=/x9Qk+Zr81hA", True),
        ("PASSWORD_FILE=/run/secrets/db", False),
        ("KEYCLOAK_URL=https://login.example.com", False),
        ("POSTGRES_DB=shop_production", False),
        ("BROKER=kafka-1:9092", False),
        ("GATEWAY=192.168.1.1", False),
        ("TZ=Europe/Berlin", False),
        ("PWD=/home/Me/shop", False),
    ],
)
def test_plain_settings_are_no_possible_secrets(entry: str, *, is_secret: bool) -> None:
    name, _, value = entry.partition("=")
    assert bool(possible_secrets({name: value})) is is_secret


@pytest.mark.parametrize(
    ("value", "part"),
    [
        ("https://hooks.test/services/T01/B02/Zq8fK2mW7xR4tY9b", "Zq8fK2mW7xR4tY9b"),
        ("https://push.test/our-private-topic", "/our-private-topic"),
        ("https://4f1c9a7be2d04c55@o1.ingest.sentry.test/42", "4f1c9a7be2d04c55"),
        ("https://api.test/bot123456:AAH-dqTcvCH1vGWJx/send", "AAH-dqTcvCH1vGWJx"),
        ("https://api.test/v1?format=json&sig=k9%2FxT4%2BmQ2", "k9/xT4+mQ2"),
        ("https://ping.test/5f0c2a9e-1b7d-4e11-9c3a-77aa", "5f0c2a9e-1b7d-4e11-9c3a-77aa"),
        ("host=db user=shop password=blue-horse-42 dbname=shop", "blue-horse-42"),
        ("host=db password='two words' dbname=shop", "two words"),
        ("Server=db;User Id=sa;Password=hunter2;Encrypt=false", "hunter2"),
        ("Server=db;Pwd={a;b-c};Encrypt=false", "a;b-c"),
        ("AccountName=shop;AccountKey=ab/cd+ef12==;Suffix=core", "ab/cd+ef12=="),
        ("jdbc:mysql://db/shop?user=shop&password=blue-horse", "blue-horse"),
        ("cache:6379,password=Summer2024,ssl=true", "Summer2024"),
        ("shop:Zq8fK2mW7x@tcp(db:3306)/shop", "Zq8fK2mW7x"),
        ('{"user":"shop","token":"blue-horse"}', "blue-horse"),
    ],
)
def test_credential_inside_a_value_is_masked_alone(value: str, part: str) -> None:
    mask = TextMask({value: "${URL}"})

    assert mask.apply(f"refused {part} again") == "refused ${URL} again"


def test_plain_parts_of_a_connection_string_stay_readable() -> None:
    value = (
        "postgresql+psycopg2://shop_user:Zq8fK2mW7x@db01.c9akciq32.example.com:5432"
        "/shop_production?sslmode=verify-full&applicationName=storefront"
    )
    text = (
        'postgresql+psycopg2: db01.c9akciq32.example.com has no database "shop_production"'
        " for shop_user (verify-full, applicationName storefront)"
    )

    assert TextMask({value: "${URL}"}).apply(text) == text


def test_password_that_is_a_word_is_masked_where_it_stands_as_a_value() -> None:
    mask = TextMask({"host=db password=swordfish": "${DSN}"})

    assert mask.apply("swordfish: bad 'swordfish'") == "swordfish: bad '${DSN}'"


def test_long_words_and_short_paths_of_a_url_stay_readable() -> None:
    values = ("postgres://app:s3cr3tpw@db/notifications", "https://a.test/api/health")
    text = "shop_notifications: GET /api/health failed"

    assert TextMask(dict.fromkeys(values, "${URL}")).apply(text) == text
