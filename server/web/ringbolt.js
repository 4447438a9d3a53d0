// The client of ringbolt for browsers: the native protocol over WebSocket. See docs/guides/typescript.md.
//
// Reconnecting:
// - The client cycles through `servers` until you close it, with random delays whose bound is reset by a
//   connection that lasts `reconnectDelayMax`. It gives up only after a `ProtocolError` on an established
//   connection. Expiring credentials are renewed by reconnecting.
// - Subscriptions are restored before the client reports `connected` or sends buffered messages. One that the
//   server now refuses ends with an `error` status. Messages published by others in the meantime are missed.
// - Nothing is sent twice. Messages passed to the old WebSocket after the last successful `flush` may be
//   lost, and a later `flush` does not cover them. Pending requests and flushes fail with `Disconnected`,
//   although the request may have been processed.
// - Messages and requests made while `reconnecting` are buffered and sent in order, except requests that have
//   timed out and messages too large for the new server (`PayloadTooLarge`).
//
// Limits:
// - A page cannot pause a WebSocket. Handlers are called as messages arrive and are not awaited, so they must
//   keep up.
// - Pings queue behind published messages. Raise `pingInterval` if a slow link or backpressure could delay
//   them by two intervals.
// - Browsers throttle timers in hidden tabs, which delays timeouts and reconnects.
// - The client does not support numbered subjects, batches, timestamps or choosing a slow-consumer policy. It
//   does not decompress LZ4 or Zstd payloads.
// - Replies use one subscription per connection, under `_INBOX.`.

/**
 * @typedef {string | ArrayBuffer | ArrayBufferView} Payload A string is sent as UTF-8.
 * @typedef {"critical" | "high" | "normal" | "low" | "background"} Lane
 * @typedef {Object<string, string | string[]>} MessageHeaders An array where a name is repeated.
 * @typedef {{user?: string, password?: string, token?: string, nkey?: string, jwt?: string,
 *   signature?: string}} Credentials
 * @typedef {{headers?: MessageHeaders, lane?: Lane}} SendOptions
 * @typedef {{subject: string, data: Uint8Array, text(): string, headers: MessageHeaders, lane: Lane,
 *   compression: "none" | "lz4" | "zstd", reply?: string,
 *   respond(payload?: Payload, options?: SendOptions): void}} Message Replies keep its lane, unless told.
 * @typedef {{type: "connected" | "disconnected" | "reconnecting" | "closed" | "error", server?: string,
 *   delay?: number, error?: RingboltError}} Status `delay`: milliseconds until `server` is tried.
 */

const [MAGIC, VERSION, HEADER_BYTES, CONTROL_BYTES_MAX, PROOF_BYTES_MAX] = [0xcf, 1, 24, 4096, 16384];
const [HELLO, WELCOME, SUBSCRIBE, SUBSCRIBED, UNSUBSCRIBE, UNSUBSCRIBED] = [1, 2, 3, 4, 5, 6];
const [PUBLISH, DELIVER, REFUSAL, PING, PONG, CLOSE, CHALLENGE, PROOF] = [9, 10, 11, 12, 13, 14, 18, 19];
const [INTERNED, REPLY, HEADERS] = [0x20, 0x40, 0x80];
const [CLOSE_NORMAL, CLOSE_PROTOCOL_ERROR] = [1, 3];
const LANES = ["normal", "critical", "high", "low", "background"];
const COMPRESSIONS = ["none", "lz4", "zstd"];
const REFUSALS = [
  "Internal", "InvalidSubject", "InvalidPattern", "UnknownInternedSubject", "PayloadTooLarge",
  "SubscriptionLimit", "InternLimit", "DuplicateSubscription", "UnknownSubscription", "NoResponders",
  "ShuttingDown", "UnsupportedVersion", "ConnectionLimit", "NotReady", "Internal", "Overloaded",
  "NotPermitted", "RateLimited",
];
const DEFAULTS = {
  timeout: 5000, pingInterval: 10000, reconnectDelay: 250, reconnectDelayMax: 10000, bufferBytesMax: 8 << 20,
};
const [PINGS_UNANSWERED_MAX, OVERLOADED_DELAY] = [2, 50];
const [encoder, decoder] = [new TextEncoder(), new TextDecoder("utf-8", { ignoreBOM: true })];

/** Every error of this module. `code` is for programs, `message` for people. */
export class RingboltError extends Error {
  constructor(code, message, options) {
    super(message, options);
    Object.assign(this, { name: "RingboltError", code });
  }
}

function need(condition, message, code = "InvalidArgument") {
  if (!condition) throw new RingboltError(code, message);
}

function checkOptions(options, names) {
  need(options && typeof options === "object", "options must be an object");
  for (const name in options) need(names.includes(name), `unknown option ${name}; known: ${names}`);
  return options;
}

const checkNumber = (name, value) =>
  need(typeof value === "number" && value > 0 && value < 2 ** 31, `${name} must be above 0 and below 2^31`);
const tooLarge = (bytes, { payloadBytesMax }) =>
  new RingboltError("PayloadTooLarge", `${bytes} bytes of payload; the server takes ${payloadBytesMax}`);

function encodeSubject(text, isPattern = false) {
  const [what, code] = isPattern ? ["pattern", "InvalidPattern"] : ["subject", "InvalidSubject"];
  need(typeof text === "string", `a ${what} must be a string`, code);
  const rule = (holds, fault) => holds || need(false, `the ${what} ${JSON.stringify(text)} ${fault}`, code);
  const [bytes, tokens] = [encoder.encode(text), text.split(".")];
  rule(bytes.length <= 255 && tokens.length <= 32, "has more than 255 bytes or 32 tokens");
  rule(!tokens.includes(""), "has an empty token");
  rule(!/[\0- \x7f]/.test(text), "has a space or a control character");
  if (isPattern) rule(!tokens.slice(0, -1).includes(">"), "has > before its last token");
  else rule(!tokens.includes("*") && !tokens.includes(">"), "has a wildcard");
  return bytes;
}

function encodePayload(payload = "") {
  if (typeof payload === "string") return encoder.encode(payload);
  if (payload instanceof ArrayBuffer) return new Uint8Array(payload);
  need(ArrayBuffer.isView(payload), "a payload must be a string, an ArrayBuffer or a view of one");
  return new Uint8Array(payload.buffer, payload.byteOffset, payload.byteLength);
}

function encodeHeaders(headers = {}) {
  need(Object.prototype.toString.call(headers) === "[object Object]", "headers must be a plain object");
  let lines = "";
  for (const [name, values] of Object.entries(headers)) {
    need(/^[!-9;-~]+$/.test(name), `the header name "${name}" must be ASCII without spaces and colons`);
    for (const value of [values].flat()) {
      need(typeof value === "string" && !/[\r\n]/.test(value), `the header ${name} must be one line of text`);
      lines += `${name}: ${value}\r\n`;
    }
  }
  return lines ? encoder.encode(`NATS/1.0\r\n${lines}\r\n`) : [];
}

// Nobody has checked these bytes: a line may be anything, and a name may be `__proto__`.
function decodeHeaders(text) {
  const headers = Object.create(null);
  for (const line of text.split("\r\n").slice(1)) {
    const colon = line.indexOf(":");
    if (colon > 0) (headers[line.slice(0, colon)] ??= []).push(line.slice(colon + 1).trim());
  }
  for (const name in headers) if (headers[name].length === 1) headers[name] = headers[name][0];
  return headers;
}

const viewOf = (bytes) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
const varint = (number) => (number < 128 ? [number] : [(number & 127) | 128, ...varint(number >>> 7)]);
const counted = (bytes) => [varint(bytes.length), bytes];
const random64 = () => crypto.getRandomValues(new BigUint64Array(1))[0];

function join(parts, at = 0) {
  const bytes = new Uint8Array(parts.reduce((sum, part) => sum + part.length, at));
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

function encodeFrame(type, flags, correlation, parts) {
  const bytes = join(parts, HEADER_BYTES);
  bytes.set([MAGIC, VERSION, type, flags]);
  viewOf(bytes).setUint32(4, bytes.length - HEADER_BYTES, true);
  if (correlation) viewOf(bytes).setBigUint64(16, correlation, true);
  return bytes;
}

// A FlatBuffers table of numbers and strings, in the order of their ids. Every field gets four bytes: they
// are little-endian, so a narrower one reads the same.
function encodeControl(type, fields = [], correlation = 0n) {
  const align = (offset) => (offset + 3) & ~3;
  const body = new Uint8Array(type === PROOF ? PROOF_BYTES_MAX : CONTROL_BYTES_MAX);
  const [view, table] = [viewOf(body), align(8 + 2 * fields.length)];
  let end = table + 4 + 4 * fields.length;
  view.setUint32(0, table, true);
  view.setUint16(4, 4 + 2 * fields.length, true);
  view.setUint16(6, end - table, true);
  view.setInt32(table, table - 4, true);
  for (const [id, value] of fields.entries()) {
    if (!value) continue;
    const slot = table + 4 + 4 * id;
    view.setUint16(8 + 2 * id, slot - table, true);
    view.setUint32(slot, typeof value === "string" ? end - slot : value, true);
    if (typeof value !== "string") continue;
    const { written } = encoder.encodeInto(value, body.subarray(end + 4));
    view.setUint32(end, written, true);
    end = align(end + 4 + written + 1);
    need(end <= body.length, `more than ${body.length} bytes`);
  }
  return encodeFrame(type, 0, correlation, [body.subarray(0, end)]);
}

async function encodeProof(credentials, challenge) {
  const [context, server, nonce] = ["ringbolt auth v1", ...[0, 1].map(challenge.text)].map(encodePayload);
  const message = join([context, [0xff], server, [0xff], nonce]);
  const names = ["user", "password", "token", "nkey", "jwt", "signature"];
  const shown = typeof credentials === "function" ? await credentials(message) : credentials;
  checkOptions(shown, names);
  return encodeControl(PROOF, names.map((name) => `${shown[name] ?? ""}`));
}

// Readers of fields by id. An offset that leaves the body throws.
function decodeControl(body) {
  const view = viewOf(body);
  const [u16, u32] = [(at) => view.getUint16(at, true), (at) => view.getUint32(at, true)];
  const table = u32(0);
  const vtable = table - view.getInt32(table, true);
  const field = (read, absent) => (id) => {
    const offset = 4 + 2 * id < u16(vtable) && u16(vtable + 4 + 2 * id);
    return offset ? read(table + offset) : absent;
  };
  const string = (at) => decoder.decode(body.subarray(at + 4, at + 4 + u32(at)));
  const text = field((at) => string(at + u32(at)), "");
  return { u8: field((at) => view.getUint8(at), 0), u16: field(u16, 0), u32: field(u32, 0), text };
}

function decodeDeliver(flags, body) {
  let at = 0;
  const number = () => {
    for (let value = 0, shift = 0; ; shift += 7) {
      need(at < body.length && shift < 35, "a broken varint");
      value += (body[at] & 127) * 2 ** shift;
      if (body[at++] < 128) return value;
    }
  };
  const text = () => {
    const length = number();
    need(at + length <= body.length, "a length past the end of its frame");
    return decoder.decode(body.subarray(at, (at += length)));
  };
  const id = number();
  if (flags & INTERNED) need(number() === 0, "a subject number that was never given");
  const subject = flags & INTERNED ? undefined : text();
  const reply = flags & REPLY ? text() : undefined;
  const headers = decodeHeaders(flags & HEADERS ? text() : "");
  const [lane, compression] = [LANES[flags & 7], COMPRESSIONS[(flags >> 3) & 3]];
  need(lane && compression, "invalid flags");
  return [id, { subject, reply, headers, lane, compression, data: body.slice(at) }];
}

/**
 * Connects to the first server that answers, and fails with `ConnectFailed` if none does in one attempt. Then
 * it reconnects until it is closed.
 * @param {object} options Times are in milliseconds.
 * @param {string | string[]} options.servers `ws://` or `wss://` addresses, tried in this order.
 * @param {string} [options.name] Of this client, for people.
 * @param {Credentials | ((challenge: Uint8Array) => Promise<Credentials>)} [options.credentials] A function
 *   is called for each connection, with what a signature is to be of. Credentials are `{user, password}`,
 *   `{token}` or `{jwt}`, and from a function also `{nkey, signature}` or `{jwt, signature}`.
 * @param {(status: Status) => void} [options.onStatus] Without it, errors go to the console. It gets
 *   `connected` before this returns, and `error` for a refused publish or subscription and for an exception
 *   in a handler (`HandlerFailed`). Other subscriptions are unaffected.
 * @param {number} [options.timeout=5000] For one attempt to connect, a request, a flush, and closing.
 * @param {number} [options.pingInterval=10000] Two to three of these in silence mean that a server is dead.
 * @param {number} [options.reconnectDelay=250] Longest first wait; it doubles with each round of `servers`.
 * @param {number} [options.reconnectDelayMax=10000] Where the doubling ends.
 * @param {number} [options.bufferBytesMax=8388608] Bytes that may wait to be sent, here and in the
 *   WebSocket together.
 * @returns {Promise<Client>}
 */
export async function connect(options) {
  checkOptions(options, ["servers", "name", "credentials", "onStatus", ...Object.keys(DEFAULTS)]);
  const { name = "", credentials, onStatus = ({ error }) => error && console.error(error) } = options;
  const settings = { servers: [options.servers ?? []].flat(), name, credentials, onStatus };
  need(settings.servers.length, "servers must name at least one address");
  for (const server of settings.servers) need(/^wss?:\/\/./.test(server), `${server} is no ws(s):// address`);
  need(typeof name === "string" && name.length <= 255, "name must be a string of at most 255 characters");
  need(typeof onStatus === "function", "onStatus must be a function");
  for (const key in DEFAULTS) checkNumber(key, (settings[key] = options[key] ?? DEFAULTS[key]));
  return new Promise((resolve, reject) => new Client(settings, { resolve, reject, faults: [] }));
}

class Client {
  #settings;
  #opening; // The promise of `connect`, until it is settled.
  #closing; // The promise of `close`.
  #state = "reconnecting";
  #server;
  #link; // One WebSocket, and all that ends with it.
  #turn = 0;
  #failures = 0;
  #retry;
  #queue = new Set(); // Frames not yet given to a WebSocket.
  #queuedBytes = 0;
  #subscriptions = new Map();
  #lastSubscription = 0;
  #waiting = new Map(); // Requests and flushes, by correlation id in decimal.
  // Replies carry the ids of other clients: the refusal of one must not pass for that of a request.
  #lastCorrelation = random64() >> 1n;
  #inbox = `_INBOX.${random64().toString(36)}${random64().toString(36)}.`;

  constructor(settings, opening) {
    [this.#settings, this.#opening] = [settings, opening];
    // By subject, since NATS responders do not copy the correlation id.
    const handler = (reply) => this.#waiting.get(reply.subject.slice(this.#inbox.length))?.(null, reply);
    this.#subscriptions.set(++this.#lastSubscription, { pattern: `${this.#inbox}*`, handler, isInbox: true });
    this.#dial();
  }

  /** @returns {"connected" | "reconnecting" | "closed"} */
  get state() { return this.#state; }

  /** @returns {{url: string, name: string, version: string, payloadBytesMax: number}} The latest one. */
  get server() { return this.#server; }

  /** @returns {number} Bytes that wait to be sent, here and in the WebSocket. */
  get bufferedBytes() { return this.#queuedBytes + (this.#link?.socket?.bufferedAmount ?? 0); }

  /**
   * Calls `handler` with each message whose subject matches `pattern`.
   * @param {string} pattern `*` stands for one token, a last `>` for one or more.
   * @param {(message: Message) => void | Promise<void>} handler What it throws becomes a status "error".
   * @param {{queue?: string}} [options] The members of a queue group share its messages.
   * @returns {{ready: Promise<void>, unsubscribe: () => void}} `ready` resolves once it is in force, and
   *   rejects if the server refuses it.
   */
  subscribe(pattern, handler, options = {}) {
    const { queue = "" } = checkOptions(options, ["queue"]);
    encodeSubject(pattern, true);
    need(typeof handler === "function", "a handler must be a function");
    need(typeof queue === "string" && /^[^\0- \x7f]{0,1024}$/.test(queue), "queue must be a single word");
    this.#needRoom(0);
    const [id, subscription] = [++this.#lastSubscription, { pattern, queue, handler }];
    const ready = new Promise((resolve, reject) => Object.assign(subscription, { resolve, reject }));
    ready.catch(() => {}); // Awaiting it is optional: a refusal is also a status.
    this.#subscriptions.set(id, subscription);
    this.#announce(id);
    const unsubscribe = () => {
      if (!this.#subscriptions.delete(id)) return;
      subscription.reject(new RingboltError("Closed", `unsubscribed from ${pattern} before it was in force`));
      this.#control(UNSUBSCRIBE, [id]);
    };
    return { ready, unsubscribe };
  }

  /**
   * Sends a copy of `payload` when the running code has returned, or when there is a connection again.
   * @type {(subject: string, payload?: Payload, options?: SendOptions & {reply?: string}) => void}
   * @throws {RingboltError} For bad input, and `BufferFull` or `Closed`. Nothing is sent then.
   */
  publish(subject, payload, options = {}) {
    this.#publish(subject, payload, checkOptions(options, ["headers", "lane", "reply"]));
  }

  /**
   * Waits for the first reply. Fails like `publish`, or with `NoResponders`, `Timeout` or `Disconnected`.
   * @type {(to: string, payload?: Payload, options?: SendOptions & {timeout?: number}) => Promise<Message>}
   */
  async request(subject, payload, options = {}) {
    const { timeout } = checkOptions(options, ["headers", "lane", "timeout"]);
    need(!this.#link?.hasNoInbox, "requests need the right to subscribe to _INBOX.>", "NotPermitted");
    const send = (id) => this.#publish(subject, payload, { ...options, reply: this.#inbox + id }, id);
    return this.#ask(`the request to ${subject}`, send, timeout);
  }

  /** Resolves when the server has processed all that was sent on this connection. Takes `{timeout}`. */
  async flush(options = {}) {
    const { timeout } = checkOptions(options, ["timeout"]);
    this.#needRoom(0);
    return this.#ask("the flush", (id) => this.#enqueue({ bytes: encodeControl(PING, [], id) }), timeout);
  }

  /** Sends what waits, or drops it if not connected. Resolves when the connection has ended. */
  async close() {
    if (this.#state === "connected") {
      this.#control(CLOSE, [CLOSE_NORMAL]);
      this.#write();
      this.#closing = new Promise((resolve) => (this.#link.onEnd = resolve));
      this.#link.deadline = setTimeout(() => this.#hangUp(), this.#settings.timeout);
    } else if (this.#state === "reconnecting") this.#hangUp();
    if (this.#state !== "closed") this.#end();
    await this.#closing;
  }

  #publish(subject, payload, { headers, lane = "normal", reply }, correlation) {
    need(LANES.includes(lane), "lane must be critical, high, normal, low or background");
    const parts = counted(encodeSubject(subject));
    if (reply !== undefined) parts.push(...counted(encodeSubject(reply)));
    const [head, data] = [encodeHeaders(headers), encodePayload(payload)];
    if (head.length) parts.push(...counted(head));
    const payloadBytes = head.length + data.length;
    if (payloadBytes > this.#server.payloadBytesMax) throw tooLarge(payloadBytes, this.#server);
    const flags = LANES.indexOf(lane) | (reply ? REPLY : 0) | (head.length ? HEADERS : 0);
    const bytes = encodeFrame(PUBLISH, flags, correlation, [...parts, data]);
    this.#needRoom(bytes.length);
    return this.#enqueue({ bytes, payloadBytes, correlation });
  }

  #needRoom(bytes) {
    need(this.#state !== "closed", "the client is closed", "Closed");
    const [total, limit] = [this.bufferedBytes + bytes, this.#settings.bufferBytesMax];
    need(total <= limit, `${total} bytes would wait to be sent; bufferBytesMax is ${limit}`, "BufferFull");
  }

  #ask(what, send, timeout = this.#settings.timeout) {
    checkNumber("timeout", timeout);
    const id = ++this.#lastCorrelation;
    const frame = send(id);
    return new Promise((resolve, reject) => {
      const settle = (error, answer) => {
        clearTimeout(timer);
        this.#waiting.delete(`${id}`);
        this.#dequeue(frame);
        if (error) reject(error);
        else resolve(answer);
      };
      const expire = () => settle(new RingboltError("Timeout", `no answer to ${what} in ${timeout} ms`));
      const timer = setTimeout(expire, timeout);
      this.#waiting.set(`${id}`, settle);
    });
  }

  #enqueue(frame) {
    if (!this.#queue.size) queueMicrotask(() => this.#write());
    this.#queue.add(frame);
    this.#queuedBytes += frame.bytes.length;
    return frame;
  }

  #dequeue(frame) {
    if (this.#queue.delete(frame)) this.#queuedBytes -= frame.bytes.length;
    frame.bytes = undefined;
  }

  #write() {
    if (this.#state !== "connected" || this.#link.socket.readyState !== WebSocket.OPEN) return;
    if (this.#queue.size) this.#link.socket.send(join(Array.from(this.#queue, (frame) => frame.bytes)));
    for (const frame of this.#queue) this.#dequeue(frame);
  }

  // A frame for this connection alone. While subscriptions are restored, it passes the messages that wait.
  #control(type, fields, correlation) {
    if (!this.#link?.server || this.#state === "closed") return;
    if (this.#state === "connected") this.#enqueue({ bytes: encodeControl(type, fields, correlation) });
    else this.#link.socket.send(encodeControl(type, fields, correlation));
  }

  #announce(id) {
    const subscription = this.#subscriptions.get(id);
    if (subscription) this.#control(SUBSCRIBE, [id, subscription.pattern, subscription.queue]);
    else this.#restored(id);
  }

  // Later, so that a listener that throws or calls the client does not interrupt a change of state.
  #emit = (status) => queueMicrotask(() => this.#settings.onStatus(status));

  #dial() {
    const { servers, name, credentials, timeout } = this.#settings;
    const link = { url: servers[this.#turn], chunks: [], received: 0, wanted: HEADER_BYTES, silence: 0 };
    this.#link = link;
    try {
      link.socket = new WebSocket(link.url, "ringbolt");
    } catch (error) {
      return this.#lose(error.message);
    }
    link.deadline = setTimeout(() => this.#lose(`not connected in ${timeout} ms`), timeout);
    link.socket.binaryType = "arraybuffer";
    const hello = [1, VERSION, name, "ringbolt.js", false, false, Boolean(credentials)];
    link.socket.onopen = () => link.socket.send(encodeControl(HELLO, hello));
    link.socket.onclose = ({ code }) => this.#lose(`the WebSocket was closed with code ${code}`);
    link.socket.onmessage = ({ data }) => {
      try {
        need(data instanceof ArrayBuffer, "a text message");
        this.#read(link, new Uint8Array(data));
      } catch (error) {
        this.#lose(`the server broke the protocol: ${error.message}`, "ProtocolError");
      }
    };
  }

  // Chunks are joined only once a header or a frame is whole, so the copying stays linear in its size.
  #read(link, chunk) {
    link.silence = 0;
    link.chunks.push(chunk);
    if ((link.received += chunk.length) < link.wanted) return;
    let rest = link.chunks.length > 1 ? join(link.chunks) : chunk;
    while (this.#link === link && rest.length >= HEADER_BYTES) {
      const [view, type] = [viewOf(rest), rest[2]];
      const length = view.getUint32(4, true);
      need(rest[0] === MAGIC && rest[1] === VERSION, "not a frame of version 1");
      need(length <= (type === DELIVER ? link.frameBytesMax : CONTROL_BYTES_MAX), "a frame that is too long");
      if (rest.length < (link.wanted = HEADER_BYTES + length)) break;
      const [body, correlation] = [rest.subarray(HEADER_BYTES, link.wanted), view.getBigUint64(16, true)];
      if (type === DELIVER) this.#deliver(...decodeDeliver(rest[3], body), correlation);
      else this.#obey(link, type, decodeControl(body), correlation);
      [rest, link.wanted] = [rest.subarray(link.wanted), HEADER_BYTES];
    }
    [link.chunks, link.received] = [rest.length ? [rest] : [], rest.length];
  }

  #deliver(id, message, correlation) {
    const { pattern, handler } = this.#subscriptions.get(id) ?? {};
    if (!handler) return;
    message.subject ??= pattern;
    message.text = () => decoder.decode(message.data);
    message.respond = (payload, options = {}) => {
      const { headers, lane = message.lane } = checkOptions(options, ["headers", "lane"]);
      need(message.reply, "this message has no reply subject");
      this.#publish(message.reply, payload, { headers, lane }, correlation);
    };
    new Promise((resolve) => resolve(handler(message))).catch((cause) => {
      this.#fail(new RingboltError("HandlerFailed", `the handler of ${pattern} threw`, { cause }));
    });
  }

  #obey(link, type, table, correlation) {
    if (type === CHALLENGE) {
      const fail = (error) => this.#link === link && this.#lose(`no credentials: ${error?.message}`);
      encodeProof(this.#settings.credentials, table).then((frame) => link.socket.send(frame), fail);
    } else if (type === WELCOME) {
      link.server = { name: table.text(2), version: table.text(3), payloadBytesMax: table.u32(7) };
      link.frameBytesMax = Math.max(link.frameBytesMax ?? 0, table.u32(6));
      if (link.restoring) return void (this.#server = Object.freeze({ url: link.url, ...link.server }));
      link.restoring = new Set(this.#subscriptions.keys());
      for (const id of link.restoring) this.#announce(id);
    } else if (type === SUBSCRIBED) {
      this.#subscriptions.get(table.u32(0))?.resolve?.();
      this.#restored(table.u32(0));
    } else if (type === REFUSAL) this.#refused(link, table, correlation);
    else if (type === PING) this.#control(PONG, [], correlation);
    else if (type === PONG) this.#waiting.get(`${correlation}`)?.();
    else if (type === CLOSE) {
      this.#lose(table.text(1), table.u16(0) === CLOSE_PROTOCOL_ERROR ? "ProtocolError" : "Disconnected");
    } else need(type === UNSUBSCRIBED, `an unexpected frame of type ${type}`);
  }

  #refused(link, table, correlation) {
    const code = REFUSALS[table.u16(0)] ?? "Internal";
    const [type, id, reason] = [table.u8(1), table.u32(2), table.text(3)];
    if (type === SUBSCRIBE) {
      const subscription = this.#subscriptions.get(id);
      const again = () => this.#link === link && this.#announce(id);
      if (code === "Overloaded") return void setTimeout(again, OVERLOADED_DELAY);
      if (subscription?.isInbox) {
        if (code !== "NotPermitted") return this.#lose(reason);
        link.hasNoInbox = true;
      } else if (this.#subscriptions.delete(id)) {
        const error = new RingboltError(code, `not subscribed to ${subscription.pattern}: ${reason}`);
        subscription.reject(error);
        this.#fail(error);
      }
      this.#restored(id);
    } else if (type === HELLO) this.#lose(reason);
    else if (type === PUBLISH || correlation) this.#fail(new RingboltError(code, reason), correlation);
  }

  #fail(error, correlation) {
    const settle = this.#waiting.get(`${correlation}`);
    if (settle) settle(error);
    else this.#emit({ type: "error", error });
  }

  // Messages wait until the last subscription is in force: a reply could otherwise find none.
  #restored(id) {
    const link = this.#link;
    if (!link.restoring.delete(id) || link.restoring.size) return;
    clearTimeout(link.deadline);
    link.since = performance.now();
    // Counts pings, not time: the timers of a hidden page are late, which says nothing about the server.
    link.pinger = setInterval(() => {
      if (link.silence++ < PINGS_UNANSWERED_MAX) this.#control(PING);
      else this.#lose("the server does not answer pings");
    }, this.#settings.pingInterval);
    [this.#state, this.#server] = ["connected", Object.freeze({ url: link.url, ...link.server })];
    for (const frame of this.#queue) {
      if ((frame.payloadBytes ?? 0) <= link.server.payloadBytesMax) continue;
      this.#dequeue(frame);
      this.#fail(tooLarge(frame.payloadBytes, link.server), frame.correlation);
    }
    this.#write();
    this.#emit({ type: "connected", server: link.url });
    this.#opening?.resolve(this);
    this.#opening = undefined;
  }

  #hangUp() {
    const { socket, deadline, pinger, onEnd } = this.#link ?? {};
    this.#link = undefined;
    for (const timer of [deadline, pinger, this.#retry]) clearTimeout(timer);
    if (socket) Object.assign(socket, { onopen: null, onmessage: null, onclose: null }).close();
    onEnd?.();
  }

  #lose(reason, code = "Disconnected") {
    const { url, since } = this.#link;
    const { servers, reconnectDelay, reconnectDelayMax } = this.#settings;
    const error = new RingboltError(code, `${url}: ${reason}`);
    this.#hangUp();
    if (this.#state === "closed") return;
    this.#turn = (this.#turn + 1) % servers.length;
    if (this.#opening) {
      const { faults, reject } = this.#opening;
      if (faults.push(error.message) < servers.length) return this.#dial();
      return reject(new RingboltError("ConnectFailed", faults.join("; ")));
    }
    if (this.#state === "connected") {
      if (code === "ProtocolError") return this.#end(error);
      this.#state = "reconnecting";
      // A server that accepts and closes again at once is not asked at the fastest pace for ever.
      if (performance.now() - since >= reconnectDelayMax) this.#failures = 0;
      for (const settle of this.#waiting.values()) settle(error);
      for (const frame of this.#queue) if (frame.bytes[2] !== PUBLISH) this.#dequeue(frame);
      this.#emit({ type: "disconnected", server: url, error });
    }
    const round = Math.floor(this.#failures++ / servers.length);
    const delay = Math.random() * Math.min(reconnectDelayMax, reconnectDelay * 2 ** round);
    this.#retry = setTimeout(() => this.#dial(), delay);
    this.#emit({ type: "reconnecting", server: servers[this.#turn], delay });
  }

  #end(error) {
    this.#state = "closed";
    const reason = error ?? new RingboltError("Closed", "the client is closed");
    for (const settle of this.#waiting.values()) settle(reason);
    for (const subscription of this.#subscriptions.values()) subscription.reject?.(reason);
    this.#subscriptions.clear();
    for (const frame of this.#queue) this.#dequeue(frame);
    this.#emit({ type: "closed", error });
  }
}
