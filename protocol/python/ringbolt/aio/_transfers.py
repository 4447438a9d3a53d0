"""Transfers of data that is too large for one message."""

from contextlib import suppress
from typing import Self, Unpack

from .. import _native
from .._convert import describe, pieces, printable
from .._native import Message
from ..errors import ClosedError
from ..types import Payload, Readable, TransferOptions
from ._runner import Runner


class Sender:
    """The sending end of a transfer. The end of `with` finishes it, or aborts it after an exception."""

    def __init__(self, runner: Runner, sender: _native.Sender) -> None:
        self._runner = runner
        self._sender = sender
        self._has_ended = False

    async def write(self, data: Payload | Readable) -> None:
        """Sends bytes or the rest of a binary file. A failed or cancelled write aborts the transfer."""
        try:
            for piece in pieces(data):
                await self._runner.run(self._sender.write(piece))
        except BaseException as error:
            await self._abort(describe(error))
            raise

    async def finish(self) -> None:
        """Waits until the receiver confirms all data. After a timeout, the receiver may still have it."""
        self._has_ended = True
        await self._runner.run(self._sender.finish())

    async def abort(self, reason: str) -> None:
        """Gives up, unless the transfer has ended. The receiver gets the reason."""
        self._has_ended = True
        await self._abort(reason)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if cause is not None:
            await self.abort(describe(cause))
        elif not self._has_ended:
            await self.finish()

    async def _abort(self, reason: str) -> None:
        with suppress(ClosedError):
            await self._runner.run(self._sender.abort(printable(reason)))


class Receiver:
    """Yields the chunks of a transfer. The end of `with` confirms it, or aborts it after an exception.

    The sender chose `name`, so check it before using it as a path. `signer` is the sender's verified key.
    """

    def __init__(
        self, runner: Runner, receiver: _native.Receiver, name: str, size: int | None, signer: str | None
    ) -> None:
        self._runner = runner
        self._receiver = receiver
        self._has_ended = False
        self.name = name
        self.size = size
        self.signer = signer

    async def read(self) -> bytes:
        """Returns all remaining data. Cancelling this, or the iteration, makes the transfer fail."""
        return b"".join([chunk async for chunk in self])

    async def confirm(self) -> None:
        """Reports success to the sender. Call it when all data has been read and stored."""
        self._has_ended = True
        await self._runner.run(self._receiver.confirm())

    async def abort(self, reason: str) -> None:
        """Gives up, unless the transfer has ended. The sender gets the reason."""
        self._has_ended = True
        with suppress(ClosedError):
            await self._runner.run(self._receiver.abort(printable(reason)))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        chunk = await self._runner.run(self._receiver.read())
        if chunk is None:
            raise StopAsyncIteration
        return chunk

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if cause is not None:
            await self.abort(describe(cause))
        elif not self._has_ended:
            await self.confirm()


class Transfers:
    """Streams data to one receiver that is online, in bounded memory and across reconnects."""

    def __init__(self, runner: Runner, transfers: _native.Transfers) -> None:
        self._runner = runner
        self._transfers = transfers

    async def offer(
        self, subject: str, name: str = "", *, size: int | None = None, **options: Unpack[TransferOptions]
    ) -> Sender:
        """Waits until a subscriber accepts. If `size` is given, exactly that many bytes must follow."""
        sender = await self._runner.run(self._transfers.offer(subject, name, size, options))
        return Sender(self._runner, sender)

    async def accept(self, offer: Message, **options: Unpack[TransferOptions]) -> Receiver:
        """Accepts an offer that arrived on a subscription."""
        return Receiver(self._runner, *await self._runner.run(self._transfers.accept(offer, options)))
