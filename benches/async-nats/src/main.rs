//! Four rows of `ringbolt-loadgen peers`, written as an application would write them with the official Rust
//! client of NATS. It shares no code with ringbolt, has one thread, and sleeps while it waits.
//! `respond` and `ask` are the two ends that `benches/requester.py` describes.

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::{self, Context, kv, stream};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, async_nats::Error>;

const USAGE: &str = "arguments: request|streams-100|pull-ack|kv-gets ADDRESS SERVER_PID WARM_UP_SECONDS \
                     SECONDS, or respond|ask ADDRESS";
static PAYLOAD: Bytes = Bytes::from_static(&[b'x'; 128]);
const STREAMS: usize = 100;
const KEYS: usize = 1000;
const STORED_MESSAGES: usize = 200_000;
/// `USER_HZ`, the unit of `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

struct Run {
    address: String,
    server_pid: String,
    warm_up: Duration,
    duration: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, address] if role == "respond" => {
            let echo = responder(address).await?;
            println!("ready");
            return echo.await;
        }
        [role, address] if role == "ask" => return ask(address).await,
        _ => {}
    }
    let [row, address, server_pid, warm_up, seconds] = <[String; 5]>::try_from(arguments).or(Err(USAGE))?;
    let warm_up = Duration::try_from_secs_f64(warm_up.parse()?)?;
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
    let run = Run { address, server_pid, warm_up, duration };
    match row.as_str() {
        "request" => run.request().await,
        "streams-100" => run.publish().await,
        "pull-ack" => run.pull().await,
        "kv-gets" => run.get().await,
        _ => Err(USAGE.into()),
    }
}

impl Run {
    async fn request(&self) -> Result<()> {
        tokio::spawn(responder(&self.address).await?);
        let requester = async_nats::connect(&self.address).await?;
        let payload = PAYLOAD.slice(..64);
        self.steady(1, async |_| verify(requester.request("echo", payload.clone()).await?.payload == payload))
            .await
    }

    async fn publish(&self) -> Result<()> {
        let context = self.jetstream().await?;
        let names: Vec<String> = (0..STREAMS).map(|number| format!("S{number}")).collect();
        for name in &names {
            context.create_stream(stream::Config::from(name.as_str())).await?;
        }
        self.steady(10 * STREAMS, async |number| store(&context, &names[number % STREAMS]).await).await
    }

    async fn pull(&self) -> Result<()> {
        let context = self.jetstream().await?;
        let stream = context.create_stream(stream::Config::from("S")).await?;
        repeat(0..STORED_MESSAGES, 1000, &async |_| store(&context, "S").await).await?;
        self.report(async {
            let began = Instant::now();
            let mut passes = 0;
            while began.elapsed() < self.duration {
                read_and_acknowledge(&stream).await?;
                passes += 1;
            }
            Ok((passes * STORED_MESSAGES, Vec::new()))
        })
        .await
    }

    async fn get(&self) -> Result<()> {
        let config = kv::Config { bucket: "B".to_owned(), ..kv::Config::default() };
        let bucket = self.jetstream().await?.create_key_value(config).await?;
        let put = async |key: usize| verify(bucket.put(key.to_string(), PAYLOAD.clone()).await? > 0);
        repeat(0..KEYS, 256, &put).await?;
        self.steady(256, async |number| {
            let scattered_key = number * 617 % KEYS;
            verify(bucket.get(scattered_key.to_string()).await?.as_ref() == Some(&PAYLOAD))
        })
        .await
    }

    async fn jetstream(&self) -> Result<Context> {
        Ok(jetstream::new(async_nats::connect(&self.address).await?))
    }

    /// Keeps `window` operations in flight, for the warm-up and then for the measurement.
    async fn steady(&self, window: usize, operation: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        let numbers_for = |time| {
            let began = Instant::now();
            (0..).take_while(move |_| began.elapsed() < time)
        };
        repeat(numbers_for(self.warm_up), window, &operation).await?;
        self.report(async {
            let latencies = repeat(numbers_for(self.duration), window, &operation).await?;
            Ok((latencies.len(), latencies))
        })
        .await
    }

    /// Prints the figures of `work`, which returns its number of messages and their latencies. The names are
    /// those of `peers.json`.
    async fn report(&self, work: impl Future<Output = Result<(usize, Vec<Duration>)>>) -> Result<()> {
        let server_before = cpu_seconds(&self.server_pid)?;
        let client_before = cpu_seconds("self")?;
        let began = Instant::now();
        let (messages, mut latencies) = work.await?;
        let seconds = began.elapsed().as_secs_f64();
        let server = cpu_seconds(&self.server_pid)? - server_before;
        let client = cpu_seconds("self")? - client_before;
        println!("rate_per_second {}", messages as f64 / seconds);
        println!("cpu_nanos_per_message {}", 1e9 * server / messages as f64);
        println!("generator_busy {}", client / seconds);
        latencies.sort_unstable();
        if let Some(median) = latencies.get(latencies.len() / 2) {
            println!("p50_micros {}", 1e6 * median.as_secs_f64());
        }
        Ok(())
    }
}

/// Subscribes, and returns the future that echoes the requests.
async fn responder(address: &str) -> Result<impl Future<Output = Result<()>> + use<>> {
    let responder = async_nats::connect(address).await?;
    let mut requests = responder.subscribe("echo").await?;
    // Once this has come back, the server knows the subscription.
    responder.publish("echo", Bytes::new()).await?;
    requests.next().await;
    Ok(async move {
        while let Some(request) = requests.next().await {
            responder.publish(request.reply.ok_or("no reply subject")?, request.payload).await?;
        }
        Ok(())
    })
}

async fn ask(address: &str) -> Result<()> {
    let requester = async_nats::connect(address).await?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let [size, pause, seconds] = Vec::from_iter(line.split(' '))[..] else { return Err(USAGE.into()) };
        let payload = Bytes::from(vec![b'x'; size.parse()?]);
        let pause = Duration::try_from_secs_f64(pause.parse()?)?;
        let end = Instant::now() + Duration::try_from_secs_f64(seconds.parse()?)?;
        let mut trips = Vec::new();
        while Instant::now() < end {
            let began = Instant::now();
            let reply = requester.request("echo", payload.clone()).await?;
            trips.push((1e6 * began.elapsed().as_secs_f64()).to_string());
            verify(reply.payload == payload)?;
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
        println!("{}", trips.join(" "));
    }
    Ok(())
}

/// Runs `operation` for each number, `window` at a time, and returns the latencies.
async fn repeat(
    numbers: impl Iterator<Item = usize>,
    window: usize,
    operation: &impl AsyncFn(usize) -> Result<()>,
) -> Result<Vec<Duration>> {
    let timed = |number| async move {
        let began = Instant::now();
        operation(number).await.map(|()| began.elapsed())
    };
    let all = futures_util::stream::iter(numbers).map(timed).buffer_unordered(window).try_collect();
    // Once tokio's budget for a task is spent, every operation in the window would be polled in vain.
    tokio::task::unconstrained(all).await
}

async fn store(context: &Context, stream: &str) -> Result<()> {
    verify(context.publish(stream.to_owned(), PAYLOAD.clone()).await?.await?.stream == stream)
}

/// One pass with a new durable consumer, which has the server's default limit on unacknowledged messages.
async fn read_and_acknowledge(stream: &stream::Stream) -> Result<()> {
    let config = pull::Config { durable_name: Some("reader".to_owned()), ..pull::Config::default() };
    let consumer = stream.create_consumer(config).await?;
    let mut messages = consumer.stream().max_messages_per_batch(500).messages().await?;
    for sequence in 1..=STORED_MESSAGES {
        let message = messages.next().await.ok_or("the consumer ended early")??;
        verify(message.payload == PAYLOAD && message.info()?.stream_sequence == sequence as u64)?;
        if sequence < STORED_MESSAGES {
            message.ack().await?;
        } else {
            message.double_ack().await?;
        }
    }
    verify(stream.delete_consumer("reader").await?.success)
}

fn verify(is_right: bool) -> Result<()> {
    if is_right { Ok(()) } else { Err("the server sent a wrong response".into()) }
}

/// User and system time of all threads of a process.
fn cpu_seconds(pid: &str) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').ok_or("unexpected format of /proc/PID/stat")?;
    let mut ticks = 0.0;
    for field in fields.split_whitespace().skip(11).take(2) {
        ticks += field.parse::<f64>()?;
    }
    Ok(ticks / TICKS_PER_SECOND)
}
