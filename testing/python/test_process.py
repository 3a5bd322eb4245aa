"""Signals, cancellation, forks and the interpreter's exit."""

import asyncio
import signal
import subprocess
import sys
import textwrap
from contextlib import contextmanager, suppress

import pytest
from cluster import wait_for

import hstore


@contextmanager
def program(node, source, hosts=None):
    """Runs `source`, in which `client` and `aio` are connected."""
    options = f"{hosts!r}, credentials={str(node.credentials)!r}, timeout=600"
    prelude = (
        "import asyncio, os, signal, sys, threading, time, hstore\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        f"client, aio = hstore.connect({options}), hstore.aio.connect({options})\n"
    )
    command = [sys.executable, "-uW", "ignore", "-c", prelude + textwrap.dedent(source)]
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen(command, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def output(node, source, hosts=None):
    with program(node, source, hosts) as process:
        stdout, stderr = process.communicate(timeout=90)
    assert (process.returncode, stderr) == (0, "")
    return stdout.split()


def queue(client):
    return [entry.key for entry in client.get_prefix("app/lock/")]


@pytest.mark.parametrize(
    "call",
    [
        "client.lock('app/lock', ttl=600).__enter__()",
        "client.election('app/lock', 'v', ttl=600).__enter__()",
        "asyncio.run(aio.lock('app/lock', ttl=600).__aenter__())",
    ],
)
def test_ctrl_c_leaves_the_queue_before_the_exit(node, client, call):
    with client.lock("app/lock"), program(node, call) as process:
        wait_for(lambda: len(queue(client)) == 2)
        process.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in process.communicate(timeout=30)[1]
        assert len(queue(client)) == 1


def test_exit_handler_waits_for_a_release(node, client):
    # The rest of an ordinary exit usually takes long enough to hide a missing wait.
    source = """
        import atexit
        try:
            client.lock("app/lock", ttl=600).__enter__()
        except KeyboardInterrupt:
            atexit._run_exitfuncs()
            os._exit(0)
    """
    for _ in range(3):
        with client.lock("app/lock"), program(node, source) as process:
            wait_for(lambda: len(queue(client)) == 2)
            process.send_signal(signal.SIGINT)
            assert process.wait(timeout=30) == 0
            assert len(queue(client)) == 1


@pytest.mark.parametrize(
    "call",
    [
        "next(client.watch('app/k'))",
        "client.mirror('app/').wait()",
        "client.register('app/r', 'up').__enter__().wait_lost()",
        "hstore.connect(silent, timeout=600).get('k')",
    ],
)
def test_ctrl_c_interrupts_a_wait_that_leaves_other_threads_running(node, client, call):
    source = f"""
        import socket
        server = socket.create_server(("127.0.0.1", 0))
        silent = "http://%s:%d" % server.getsockname()
        threading.Timer(1, os.kill, [os.getpid(), signal.SIGINT]).start()
        try:
            {call}
        except KeyboardInterrupt:
            print(client.increment("app/n"))
    """
    assert output(node, source) == ["1"]


def test_task_that_is_canceled_at_any_moment_releases_what_it_acquires(node, client):
    async def hold(manager):
        async with manager:
            await asyncio.sleep(600)

    async def main():
        aio = hstore.aio.connect(credentials=node.credentials, timeout=30)
        canceled = []
        for step in range(60):
            managers = [aio.lock("app/lock", ttl=600), aio.register(f"app/{step}", "", ttl=600)]
            tasks = [asyncio.create_task(hold(manager)) for manager in managers]
            await asyncio.sleep(step / 2000)
            for task in tasks:
                task.cancel()
            # The tracebacks keep the frames of the tasks alive.
            canceled += await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(error, asyncio.CancelledError) for error in canceled)
        wait_for(lambda: not list(client.get_prefix("app/")), 30)

    asyncio.run(main())


def test_canceled_wait_loses_no_event(node, client):
    async def main():
        aio = hstore.aio.connect(credentials=node.credentials, timeout=30)
        async with aio.watch("app/n") as watch:
            writes = asyncio.gather(*(aio.increment("app/n") for _ in range(300)))
            seen = []
            while len(seen) < 300:
                task = asyncio.ensure_future(anext(watch))
                await asyncio.sleep(0)
                task.cancel()
                with suppress(asyncio.CancelledError):
                    seen.append((await task).json())
            await writes
        assert seen == list(range(1, 301))

    asyncio.run(asyncio.wait_for(main(), 60))


def test_exit_is_clean_beside_busy_daemon_threads(node, client):
    source = """
        def forever(call):
            while True:
                call()
        async def poll():
            while True:
                await aio.get("app/k")
        watch, mirror = client.watch("app/n"), client.mirror("app/")
        calls = [lambda: client.increment("app/n"), watch.poll, mirror.wait, mirror.copy]
        for call in [*calls, lambda: asyncio.run(poll())]:
            threading.Thread(target=forever, args=[call], daemon=True).start()
        mirror.wait()
        print("done")
    """
    for _ in range(5):
        assert output(node, source) == ["done"]


def test_child_gets_a_working_client_and_leaves_the_lease_of_its_parent(node, client):
    source = """
        def child():
            assert asyncio.run(aio.get("app/n")) is not None
            assert mirror.wait(revision=client.put("app/child", "v", fence=lock.fence), timeout=60)
            client.increment("app/n")
            for call in [watch.poll, lambda: lock.lost]:
                try:
                    call()
                except hstore.Closed:
                    continue
                print("inherited")
            # This leaves the blocks below, and drops every object.
            sys.exit()

        def load():
            while not stop.is_set():
                client.increment("app/load")

        client.increment("app/n")
        asyncio.run(aio.get("app/n"))
        mirror, watch, stop = client.mirror("app/"), client.watch("app/n"), threading.Event()
        threading.Thread(target=load).start()
        with client.lock("app/lock", ttl=60) as lock, client.register("app/r", "up", ttl=60) as up:
            for _ in range(10):
                pid = os.fork()
                if pid == 0:
                    child()
                assert os.waitpid(pid, 0)[1] == 0
                client.increment("app/n")
            stop.set()
            client.put("app/k", "v", fence=lock.fence)
            client.put("app/k", "v", fence=up.fence)
        print([watch.poll(60).text() for _ in range(20)][-1])
    """
    assert output(node, source) == ["21"]


def test_fork_during_a_name_lookup_or_a_first_call(node, client):
    source = """
        import socket
        closed = socket.socket()
        closed.bind(("127.0.0.1", 0))
        fresh = hstore.connect("localhost:%d" % closed.getsockname()[1], timeout=3)

        def call():
            try:
                fresh.get("k")
            except hstore.Unavailable as error:
                return str(error)

        def trial(delay):
            threading.Thread(target=call).start()
            time.sleep(delay)
            if os.fork() == 0:
                signal.alarm(60)
                os._exit("refused" not in call().lower())
            os._exit(os.wait()[1] != 0)

        # Each trial is a process that has made no call yet.
        for step in range(150):
            if os.fork() == 0:
                trial(step / 50_000)
            time.sleep(0.02)
        print(sum(os.wait()[1] for _ in range(150)))
    """
    assert output(node, source) == ["0"]
