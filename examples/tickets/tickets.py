"""Gives each line of input a ticket, and prints the tickets of all instances.

Usage: python3 tickets.py CREDENTIALS_DIR. See docs/guide/applications.md.
"""

import base64
import itertools
import json
import ssl
import sys
import threading
import time
import uuid
from collections.abc import Callable
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import Any, TypeVar
from urllib.error import HTTPError
from urllib.request import Request, urlopen

T = TypeVar("T")

credentials = Path(sys.argv[1])
hosts = (credentials / "hosts").read_text().strip().split(",")
tls = ssl.create_default_context(cafile=credentials / "ca.pem")
tls.load_cert_chain(credentials / "cert.pem", credentials / "key.pem")


def failover(attempt: Callable[[str], T]) -> T:
    """Tries the nodes in turn for two minutes. The attempt must be safe to repeat."""
    deadline, turns = time.monotonic() + 120, itertools.cycle(hosts)
    while True:
        try:
            return attempt(next(turns))
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code not in (429, 503, 504):
                raise RuntimeError(error.read().decode()) from error
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def send(url: str, body: object, headers: dict[str, str]) -> HTTPResponse:
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, headers)
    response: HTTPResponse = urlopen(request, timeout=30, context=tls)
    return response


def call(path: str, body: object = None, headers: dict[str, str] | None = None) -> Any:
    return failover(lambda host: json.load(send(host + path, body, headers or {})))


def watch(revision: int) -> None:
    """Prints the tickets after a revision. Each connection resumes the last one."""
    path, position = "/watch/app/tickets/?prefix", {"Last-Event-ID": str(revision)}
    while True:
        event: dict[str, str] = {}
        with failover(lambda host: send(host + path, None, position)) as stream:
            try:
                for line in stream:
                    field, _, value = line.decode().partition(":")
                    event[field] = value.strip()
                    if line == b"\n":
                        if event.get("event") == "put":
                            entry = json.loads(event["data"])
                            print(entry["key"], entry["value"], flush=True)
                        if "id" in event:
                            position["Last-Event-ID"] = event["id"]
                        event = {}
            except (OSError, HTTPException):
                time.sleep(0.1)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def issue(name: str) -> None:
    lease = call("/v3/lease/grant", {"TTL": 60})["ID"]
    lock = call("/v3/lock/lock", {"name": encode("app/lock"), "lease": lease})["key"]
    try:
        # Every retry has the same key, so the counter advances once.
        once = {"Idempotency-Key": str(uuid.uuid4())}
        number = call("/change/app/counter", {"function": "increment"}, once)["result"]
        # The lock's key exists only while this lease holds the lock.
        held = {"key": lock, "target": "VERSION", "result": "GREATER", "version": 0}
        put = {"key": encode(f"app/tickets/{number}"), "value": encode(name)}
        txn = {"compare": [held], "success": [{"request_put": put}]}
        if not call("/v3/kv/txn", txn).get("succeeded"):
            raise RuntimeError("the lock was lost")
    finally:
        call("/v3/lock/unlock", {"key": lock})


start = call("/read?prefix=app/tickets/&limit=1")["revision"]
print("ready", flush=True)
threading.Thread(target=watch, args=[start], daemon=True).start()
for text in sys.stdin:
    issue(text.strip())
