import os

from database import sql
from flask import Flask, request
from jobs import count_words
from redis import Redis
from rq import Queue, Retry

app = Flask(__name__)
queue = Queue(connection=Redis.from_url(os.environ["REDIS_URL"]))


@app.cli.command()
def migrate():
    sql("CREATE TABLE IF NOT EXISTS notes (id serial PRIMARY KEY, text text, words int)")


@app.get("/")
def index():
    return "Notes\n"


@app.get("/notes")
def list_notes():
    rows = sql("SELECT text, words FROM notes ORDER BY id")
    return [{"text": text, "words": words} for text, words in rows]


@app.post("/notes")
def add_note():
    [(note,)] = sql("INSERT INTO notes (text) VALUES (%s) RETURNING id", request.form["text"])
    queue.enqueue(count_words, note, retry=Retry(max=3))
    return {"id": note}, 201
