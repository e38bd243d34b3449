#!/usr/bin/python3 -u
"""A client of etcd, Redis Sentinel, RabbitMQ and Galera, which runs in a container of the app.

client PROGRAM write PREFIX MEMBER...   prints each acknowledged value, until its input ends
client PROGRAM read MEMBER              prints the values that a member has
"""
# ruff: noqa: T201

import base64
import http.client
import itertools
import json
import os
import select
import ssl
import sys

TIMEOUT = 5


class Etcd:
    def __init__(self, member):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations("/run/secrets/ca")
        context.load_cert_chain("/run/secrets/client")
        self.connection = http.client.HTTPSConnection(
            member, 2379, context=context, timeout=TIMEOUT
        )

    def write(self, value):
        self._call("put", key=f"values/{value}", value=value)

    def read(self):
        found = self._call("range", key="values/", range_end="values0")
        return [base64.b64decode(pair["value"]).decode() for pair in found.get("kvs", ())]

    def _call(self, method, **fields):
        body = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}
        self.connection.request("POST", f"/v3/kv/{method}", json.dumps(body))
        response = self.connection.getresponse()
        answer = json.load(response)
        if response.status != 200:
            raise OSError(answer)
        return answer


class Redis:
    """Writes to the master that a Sentinel names, and reads from a server."""

    def __init__(self, member):
        import redis

        self.server = redis.Redis(member, socket_timeout=TIMEOUT, decode_responses=True)
        sentinels = redis.Sentinel([(member, 26379)], socket_timeout=TIMEOUT)
        self.master = sentinels.master_for("main")

    def write(self, value):
        commands = self.master.pipeline(transaction=False).sadd("values", value)
        if not commands.execute_command("WAIT", 1, 2000).execute()[1]:
            raise OSError("no replica has the value")

    def read(self):
        return self.server.smembers("values")


class RabbitMQ:
    def __init__(self, member):
        import pika

        login = pika.PlainCredentials("app", os.environ["PASSWORD"])
        settings = pika.ConnectionParameters(member, credentials=login, heartbeat=TIMEOUT)
        self.channel = pika.BlockingConnection(settings).channel()
        self.channel.confirm_delivery()
        # Reading puts the messages back, which counts as a failed delivery.
        self.channel.queue_declare("values", durable=True, arguments={"x-delivery-limit": -1})

    def write(self, value):
        self.channel.basic_publish("", "values", value, mandatory=True)

    def read(self):
        self.channel.basic_qos(prefetch_count=65535)
        deliveries = self.channel.consume("values", inactivity_timeout=1)
        received = itertools.takewhile(lambda delivery: delivery[0], deliveries)
        values = [body.decode() for *_, body in received]
        self.channel.connection.close()
        return values


class Galera:
    def __init__(self, member):
        import pymysql

        timeouts = dict.fromkeys(("connect_timeout", "read_timeout", "write_timeout"), TIMEOUT)
        login = {"user": "app", "password": os.environ["PASSWORD"], "database": "app"}
        self.cursor = pymysql.connect(
            host=member, autocommit=True, **login, **timeouts
        ).cursor()

    def write(self, value):
        if not self.cursor.execute("SHOW TABLES"):
            self.cursor.execute("CREATE TABLE entries (value VARCHAR(99) PRIMARY KEY)")
        self.cursor.execute("INSERT INTO entries VALUES (%s)", (value,))

    def read(self):
        self.cursor.execute("SELECT value FROM entries")
        return [value for (value,) in self.cursor]


def write(connect, prefix, *members):
    """Write five values a second. After an error, go on with the next member."""
    turns, client = itertools.cycle(members), None
    for number in itertools.count():
        try:
            client = client or connect(next(turns))
            client.write(f"{prefix}-{number}")
            print(f"{prefix}-{number}")
        except Exception as error:  # noqa: BLE001 - each library has its own
            print(f"error: {error!r}")
            client = None
        if select.select([sys.stdin], [], [], 0.2)[0]:
            return


def read(connect, member):
    print(*connect(member).read(), sep="\n")


if __name__ == "__main__":
    program, action, *arguments = sys.argv[1:]
    clients = {"etcd": Etcd, "redis": Redis, "rabbitmq": RabbitMQ, "galera": Galera}
    {"write": write, "read": read}[action](clients[program], *arguments)
