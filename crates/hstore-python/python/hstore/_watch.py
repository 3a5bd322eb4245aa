"""Iterators over the changes of keys."""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any

from ._errors import Closed
from ._loop import finish
from ._native import Feed
from ._values import Event

if TYPE_CHECKING:
    from typing_extensions import Self


class _BaseWatch:
    def __init__(self, feed: Feed) -> None:
        self._feed = feed

    def close(self) -> None:
        """Ends the watch, and any iteration over it. Any thread may call this."""
        self._feed.close()

    def _pop(self) -> Event | None:
        """Returns the next event that has arrived."""
        fields = self._feed.pop()
        return None if fields is None else Event(*fields)


class Watch(_BaseWatch):
    """The changes of some keys, in order and without gaps.

    It resumes after a failover and waits out an outage. If the history that it needs is
    gone, it raises `Compacted`.
    """

    def __init__(self, feed: Feed) -> None:
        super().__init__(feed)
        feed.started().wait()

    def poll(self, timeout: float | None = None) -> Event | None:
        """Returns the next event, or None if `timeout` seconds pass first."""
        while (event := self._pop()) is None:
            if not self._feed.ready(timeout).wait():
                break
        return event

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Event:
        try:
            return Event(*self._feed.next())
        except Closed:
            if self._feed.is_closed():
                raise StopIteration from None
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class AsyncWatch(_BaseWatch):
    """The asyncio form of `hstore.Watch`. A canceled wait loses no event.

    After `async with` or `await`, it is certain to see every later change.
    """

    async def poll(self, timeout: float | None = None) -> Event | None:
        """Returns the next event, or None if `timeout` seconds pass first."""
        while (event := self._pop()) is None:
            if not await finish(self._feed.ready(timeout)):
                break
        return event

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> Event:
        try:
            while (event := self._pop()) is None:
                await finish(self._feed.ready(None))
        except Closed:
            if self._feed.is_closed():
                raise StopAsyncIteration from None
            raise
        return event

    def __await__(self) -> Generator[Any, None, AsyncWatch]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await finish(self._feed.started())
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.close()
