// The demo page: publishes to itself through the server that served it, and draws what comes back.
import { connect } from "./ringbolt.js";

const [PUBLISH_MILLIS, SAMPLE_MILLIS, CATCH_UP_MILLIS, RETRY_MILLIS, SHOWN_SECONDS] = [5, 500, 100, 2000, 30];
// What may be on its way. Without a bound, a rate that is too high would only measure a growing queue.
const [FLYING_MAX, FLYING_BYTES_MAX] = [2000, 2 << 20];

const element = (id) => document.getElementById(id);
const whole = (number) => Math.round(number).toLocaleString("en");
const millis = (number) => (number === undefined ? "–" : `${number.toFixed(1)} ms`);
const address = `${location.protocol === "https:" ? "wss" : "ws"}://${location.host}`;
const subject = `demo.${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`;
const newPeriod = () => ({ start: performance.now(), latencies: [], bytes: 0, notice: "" });
const samples = [];
let client;
let period = newPeriod();
let paused = false;
let [total, flying, due, lastTurn] = [0, 0, 0, 0];

// Unchanged text is left alone, or screen readers would repeat it.
function show(id, text) {
  if (element(id).textContent !== text) element(id).textContent = text;
}

function clockStep() {
  let [step, seen, before] = [Infinity, 0, performance.now()];
  for (let turn = 0; turn < 1e6 && seen < 10; turn++) {
    const now = performance.now();
    if (now > before) [step, seen, before] = [Math.min(step, now - before), seen + 1, now];
  }
  return seen ? `${Number(step.toPrecision(2))} ms` : "unknown";
}

function publish() {
  const now = performance.now();
  const elapsed = Math.min(now - lastTurn, CATCH_UP_MILLIS);
  lastTurn = now;
  if (paused || document.hidden || client?.state !== "connected") return;
  const payload = new Uint8Array(Number(element("size").value));
  const [stamp, options] = [new DataView(payload.buffer), { lane: element("lane").value }];
  const limit = Math.min(FLYING_MAX, FLYING_BYTES_MAX / payload.length);
  due += (Number(element("rate").value) * elapsed) / 1000;
  try {
    for (; due >= 1 && flying < limit; due--, flying++) {
      crypto.getRandomValues(payload); // So that compression does not flatter the figures.
      stamp.setFloat64(0, performance.now());
      client.publish(subject, payload, options);
    }
    if (due >= 1) period.notice = "Publishing less than chosen: messages do not come back fast enough.";
  } catch (error) {
    period.notice = error.message;
  }
  due %= 1;
}

function receive({ data }) {
  period.latencies.push(performance.now() - new DataView(data.buffer).getFloat64(0));
  period.bytes += data.length;
  flying = Math.max(0, flying - 1);
}

function sample() {
  const { start, latencies, bytes, notice } = period;
  period = newPeriod();
  const [time, seconds] = [period.start / 1000, Math.max(1, period.start - start) / 1000];
  const sorted = Float64Array.from(latencies).sort();
  const [p50, p99] = [0.5, 0.99].map((share) => sorted[Math.ceil(share * sorted.length) - 1]);
  const [rate, kib] = [sorted.length / seconds, bytes / seconds / 1024];
  samples.push({ time, rate, p50, p99 });
  while (samples[0].time < time - SHOWN_SECONDS) samples.shift();
  total += sorted.length;
  show("received", whole(rate));
  show("bytes", kib < 1024 ? `${kib.toFixed(1)} KiB/s` : `${(kib / 1024).toFixed(1)} MiB/s`);
  show("total", whole(total));
  show("p50", millis(p50));
  show("p99", millis(p99));
  show("notice", notice);
  draw();
}

// An axis has marks, and gives a value its share of the height. Steps: 1, 2 or 5 times a power of ten.
function linearAxis(highest) {
  const power = 10 ** Math.floor(Math.log10(highest / 5));
  const step = [1, 2, 5, 10].find((factor) => factor * power * 5 >= highest) * power;
  const marks = Array.from({ length: Math.ceil(highest / step) + 1 }, (_, place) => place * step);
  return { marks, share: (value) => value / marks.at(-1) };
}

// From 0.1, in powers of ten: one slow message does not flatten all the rest.
function logarithmicAxis(highest) {
  const decades = (value) => Math.max(0, Math.log10(value) + 1);
  const marks = Array.from({ length: Math.ceil(decades(highest)) + 1 }, (_, place) => 10 ** (place - 1));
  return { marks, share: (value) => decades(value) / (marks.length - 1) };
}

function chart(canvas, unit, axis, lines) {
  const style = getComputedStyle(canvas);
  const { clientWidth: width, clientHeight: height } = canvas;
  [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
  const pen = canvas.getContext("2d");
  pen.scale(devicePixelRatio, devicePixelRatio);
  const values = lines.flatMap(({ key }) => samples.map((point) => point[key] ?? 0));
  const { marks, share } = axis(Math.max(1, ...values) * 1.05);
  const [left, right, top, bottom] = [76, width - 8, 14, height - 42];
  const x = (age) => right - (age / SHOWN_SECONDS) * (right - left);
  const y = (value) => bottom - share(value) * (bottom - top);

  pen.fillStyle = style.getPropertyValue("--line");
  for (const mark of marks) pen.fillRect(left, Math.round(y(mark)), right - left, 1);
  pen.fillStyle = style.getPropertyValue("--muted");
  Object.assign(pen, { font: `12px ${style.fontFamily}`, textBaseline: "middle", textAlign: "right" });
  for (const mark of marks) pen.fillText(mark.toLocaleString("en"), left - 8, y(mark));
  pen.textAlign = "center";
  for (let age = 0; age <= SHOWN_SECONDS; age += 5) pen.fillText(age, x(age), bottom + 15);
  pen.fillText("seconds ago", (left + right) / 2, bottom + 33);
  pen.save();
  pen.rotate(-Math.PI / 2);
  pen.fillText(unit, -(top + bottom) / 2, 7);
  pen.restore();

  for (const { key, colour, dashes = [] } of lines) {
    Object.assign(pen, { strokeStyle: style.getPropertyValue(colour), lineWidth: 2, lineJoin: "round" });
    pen.setLineDash(dashes);
    pen.beginPath();
    for (const [place, point] of samples.entries()) {
      if (point[key] === undefined) continue;
      const spot = [x(samples.at(-1).time - point.time), y(point[key])];
      if (samples[place - 1]?.[key] === undefined) pen.moveTo(...spot);
      else pen.lineTo(...spot);
    }
    pen.stroke();
  }
}

function draw() {
  chart(element("throughput"), "messages a second", linearAxis, [{ key: "rate", colour: "--first" }]);
  chart(element("latency"), "milliseconds (log scale)", logarithmicAxis, [
    { key: "p99", colour: "--second", dashes: [5, 3] },
    { key: "p50", colour: "--first" },
  ]);
}

function onStatus({ type, error }) {
  if (type === "error") {
    period.notice = error.message;
    return;
  }
  flying = 0;
  element("state").className = type;
  if (type === "connected") show("state", `Connected to ${address}`);
  else if (type === "closed") show("state", `Closed: ${error.message}`);
  else show("state", `No connection to ${address}; trying again`);
}

async function start() {
  try {
    client = await connect({ servers: [address], name: "demo page", onStatus });
    client.subscribe(subject, receive);
  } catch {
    onStatus({ type: "disconnected" });
    setTimeout(start, RETRY_MILLIS);
  }
}

show("subject", subject);
show("resolution", clockStep());
element("pause").addEventListener("click", () => {
  paused = !paused;
  show("pause", paused ? "Resume" : "Pause");
});
addEventListener("resize", draw);
setInterval(publish, PUBLISH_MILLIS);
setInterval(sample, SAMPLE_MILLIS);
draw();
start();
