// Turns a subscription into a sequence that a program iterates over and can close.

import { invalid, RingboltError } from "./errors.js";
import type { Mailbox } from "./mailbox.js";
import { type Limit, onAbort, timeLeft } from "./time.js";

/** Values for one `for await` loop. The subscription starts at once, and ends with the loop or `close()`. */
export interface Feed<T> extends AsyncIterable<T>, AsyncDisposable {
  /** Resolves once the subscription is active. */
  readonly ready: Promise<void>;
  /** Unsubscribes, and ends the loop without an error. */
  close(): void;
}

interface Source<T> {
  /** By default, this opens the mailbox. The limit's signal aborts when the feed ends. */
  open?: (limit: Limit) => Promise<void>;
  read: (limit: Limit) => AsyncIterable<T>;
}

export function openFeed<T>(mailbox: Mailbox, { end, signal }: Limit, source: Source<T>): Feed<T> {
  const closing = new AbortController();
  const limit = { end, signal: closing.signal };
  const close = (): void => {
    closing.abort(signal?.reason);
    mailbox.close();
    stopListening?.();
  };
  const stopListening = signal && onAbort(signal, close);
  const ready = source.open?.(limit) ?? mailbox.openConfirmed(limit);
  ready.catch(() => mailbox.close());
  let isTaken = false;

  async function* iterate(): AsyncGenerator<T> {
    if (isTaken) throw invalid("a feed can be read by only one loop");
    isTaken = true;
    try {
      await ready;
      for await (const value of source.read(limit)) {
        if (closing.signal.aborted) break;
        if (timeLeft(limit) <= 0) throw new RingboltError("timeout", `timed out reading ${mailbox.subject}`);
        yield value;
      }
    } catch (error) {
      const { isClosing, closure } = mailbox.connection;
      const isClosedByProgram = closing.signal.aborted || (isClosing && !closure?.cause);
      if (!isClosedByProgram) throw error;
    } finally {
      close();
    }
    signal?.throwIfAborted();
  }

  const dispose = (): Promise<void> => {
    close();
    return Promise.resolve();
  };
  return { ready, close, [Symbol.asyncIterator]: iterate, [Symbol.asyncDispose]: dispose };
}
