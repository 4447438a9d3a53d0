# Generated from aio/_transfers.py by unasync.py. Do not edit.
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

    def write(self, data: Payload | Readable) -> None:
        """Sends bytes or the rest of a binary file. A failed or cancelled write aborts the transfer."""
        try:
            for piece in pieces(data):
                self._runner.run(self._sender.write(piece))
        except BaseException as error:
            self._abort(describe(error))
            raise

    def finish(self) -> None:
        """Waits until the receiver confirms all data. After a timeout, the receiver may still have it."""
        self._has_ended = True
        self._runner.run(self._sender.finish())

    def abort(self, reason: str) -> None:
        """Gives up, unless the transfer has ended. The receiver gets the reason."""
        self._has_ended = True
        self._abort(reason)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if cause is not None:
            self.abort(describe(cause))
        elif not self._has_ended:
            self.finish()

    def _abort(self, reason: str) -> None:
        with suppress(ClosedError):
            self._runner.run(self._sender.abort(printable(reason)))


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

    def read(self) -> bytes:
        """Returns all remaining data. Cancelling this, or the iteration, makes the transfer fail."""
        return b"".join([chunk for chunk in self])

    def confirm(self) -> None:
        """Reports success to the sender. Call it when all data has been read and stored."""
        self._has_ended = True
        self._runner.run(self._receiver.confirm())

    def abort(self, reason: str) -> None:
        """Gives up, unless the transfer has ended. The sender gets the reason."""
        self._has_ended = True
        with suppress(ClosedError):
            self._runner.run(self._receiver.abort(printable(reason)))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        chunk = self._runner.run(self._receiver.read())
        if chunk is None:
            raise StopIteration
        return chunk

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if cause is not None:
            self.abort(describe(cause))
        elif not self._has_ended:
            self.confirm()


class Transfers:
    """Streams data to one receiver that is online, in bounded memory and across reconnects."""

    def __init__(self, runner: Runner, transfers: _native.Transfers) -> None:
        self._runner = runner
        self._transfers = transfers

    def offer(
        self, subject: str, name: str = "", *, size: int | None = None, **options: Unpack[TransferOptions]
    ) -> Sender:
        """Waits until a subscriber accepts. If `size` is given, exactly that many bytes must follow."""
        sender = self._runner.run(self._transfers.offer(subject, name, size, options))
        return Sender(self._runner, sender)

    def accept(self, offer: Message, **options: Unpack[TransferOptions]) -> Receiver:
        """Accepts an offer that arrived on a subscription."""
        return Receiver(self._runner, *self._runner.run(self._transfers.accept(offer, options)))
