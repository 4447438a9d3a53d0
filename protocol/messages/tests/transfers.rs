//! Chunked transfers through a real server.

use crate::support::{fixture, key, noise, signing};
use crate::transfer_example;
use ringbolt_client::{Client, ConnectOptions, Error as ClientError, Subscriber, Wait};
use ringbolt_messages::Error;
use ringbolt_messages::transfer::frame::Frame;
use ringbolt_messages::transfer::{Options, Receiver, Sender, TransferError};
use ringbolt_testkit::Server;
use std::io::{self, Read};
use std::thread;
use std::time::Duration;

type Outcome<T> = Result<T, TransferError>;

struct Bus {
    sending: Client,
    receiving: Client,
    offers: Subscriber,
    server: Server,
}

impl Bus {
    fn start(flags: &[&str]) -> Self {
        let server = Server::start(flags);
        let options = ConnectOptions::new().connection_timeout(Duration::from_secs(60));
        let [sending, receiving] =
            [(); 2].map(|()| options.clone().connect_blocking(&server.native).unwrap());
        let offers = receiving.subscribe("files").wait().unwrap();
        receiving.flush().wait().unwrap();
        Self { sending, receiving, offers, server }
    }

    fn accept(&self, options: &Options) -> Outcome<Receiver> {
        Receiver::accept(&self.receiving, &self.offers.next().wait().unwrap()?, options).wait()
    }

    fn offer(&self, size: Option<u64>, from: &Options, to: &Options) -> (Outcome<Sender>, Outcome<Receiver>) {
        both(|| Sender::offer(&self.sending, "files", "name", size, from).wait(), || self.accept(to))
    }

    fn open(&self, size: Option<u64>, from: &Options, to: &Options) -> (Sender, Receiver) {
        let (sender, receiver) = self.offer(size, from, to);
        (sender.unwrap(), receiver.unwrap())
    }
}

fn both<A: Send, B>(first: impl FnOnce() -> A + Send, second: impl FnOnce() -> B) -> (A, B) {
    thread::scope(|scope| {
        let (first, second) = (scope.spawn(first), second());
        (first.join().unwrap(), second)
    })
}

fn complete((mut sender, mut receiver): (Sender, Receiver), data: &[u8]) -> (Outcome<()>, Outcome<Vec<u8>>) {
    let sending = async move {
        sender.write(data).await?;
        sender.finish().await
    };
    let receiving = async move {
        let mut data = Vec::new();
        while let Some(chunk) = receiver.read().await? {
            data.extend(chunk);
        }
        receiver.confirm().await.map(|()| data)
    };
    both(|| sending.wait(), || receiving.wait())
}

fn small() -> Options {
    Options { chunk_bytes: 100, window: 4, ..Options::default() }
}

#[track_caller]
fn assert_fails<T>(outcome: Outcome<T>, reason: &str) {
    let error = outcome.err().expect("an error").to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn released_frames_are_reproduced_byte_for_byte() {
    for line in fixture("frames.jsonl").split_inclusive(|&byte| byte == b'\n') {
        assert_eq!(Frame::decode(line).unwrap().0.encode(&[]).unwrap(), line);
    }
}

#[test]
fn large_transfer_of_the_example_arrives_whole() {
    let (bus, size) = (Bus::start(&[]), if ringbolt_testkit::is_long() { 1 << 30 } else { 12 << 20 });
    let mut input = crc32c::Crc32cReader::new(std::fs::File::open("/dev/urandom").unwrap().take(size));
    let mut output = crc32c::Crc32cWriter::new(io::sink());
    both(
        || transfer_example::send(&bus.sending, &mut input).unwrap(),
        || transfer_example::receive(&bus.receiving, &bus.offers, &mut output).unwrap(),
    );
    assert_eq!(input.crc32c(), output.crc32c());
}

#[test]
fn signed_chunks_fit_a_small_maximum_payload() {
    let bus = Bus::start(&["--payload-bytes-max", "1KiB"]);
    let [from, to] = [signing(1, 2), signing(2, 1)].map(|codec| Options { codec, ..Options::default() });
    for data in [0, 1, 824, 825, 50_000].map(noise) {
        let size = Some(data.len() as u64);
        let (sender, receiver) = bus.open(size, &from, &to);
        assert_eq!((receiver.name(), receiver.size()), ("name", size));
        assert_eq!(receiver.signer(), Some(&*key(1).public_key()));
        let (sent, received) = complete((sender, receiver), &data);
        assert!(sent.and(received).unwrap() == data);
    }
    let (sender, receiver) = bus.offer(None, &small(), &to);
    assert_fails(sender, "not signed");
    assert!(matches!(receiver, Err(TransferError::Message(Error::Unsigned))));
}

#[test]
fn stalled_receiver_gets_one_window_and_the_sender_times_out() {
    let bus = Bus::start(&[]);
    let impatient = Options { timeout: Duration::from_millis(600), ..Options::default() };
    // On a busy machine the offer itself may time out.
    let mut attempts = (0..50).map(|_| bus.offer(None, &impatient, &small()));
    let (mut sender, mut receiver) = attempts.find_map(|ends| ends.0.ok().zip(ends.1.ok())).unwrap();
    assert!(matches!(sender.write(&noise(9000)).wait(), Err(TransferError::Client(ClientError::TimedOut))));
    assert_eq!(std::iter::from_fn(|| receiver.read().wait().ok()?).flatten().count(), 400);
    assert_fails(receiver.confirm().wait(), "aborted");
}

#[test]
fn transfer_continues_after_the_server_is_killed() {
    let (mut bus, data) = (Bus::start(&[]), noise(5000));
    let (mut sender, receiver) = bus.open(None, &small(), &small());
    sender.write(&data[..100]).wait().unwrap();
    bus.server.kill();
    sender.write(&data[100..300]).wait().unwrap();
    bus.server.restart();
    let (sent, received) = complete((sender, receiver), &data[300..]);
    assert!(sent.and(received).unwrap() == data);
}

#[test]
fn lost_chunks_and_acknowledgements_are_repaired() {
    let (bus, data, codec) = (Bus::start(&[]), noise(800), small().codec);
    let relay = ConnectOptions::new().connect_blocking(&bus.server.native).unwrap();
    let frames = relay.subscribe("via.>").wait().unwrap();
    relay.flush().wait().unwrap();
    let mut losses = vec![Frame::Chunk { index: 1 }, Frame::Ack { count: 3 }, Frame::Chunk { index: 8 }];
    let forward = || {
        while let Some(Ok(message)) = frames.next().wait() {
            let opened = codec.open("", &message.payload).unwrap();
            let (mut frame, data) = Frame::decode(&opened.data).unwrap();
            if let Frame::Offer { inbox, .. } | Frame::Accept { inbox, .. } = &mut frame {
                inbox.insert_str(0, "via.");
            }
            if losses.extract_if(.., |lost| *lost == frame).count() == 0 {
                let payload = codec.seal("", &frame.encode(data).unwrap()).unwrap();
                let reply = format!("via.{}", message.reply.as_deref().unwrap_or("none"));
                let publish = ringbolt_client::Publish::new(&message.subject[4..], &payload);
                relay
                    .send(if message.reply.is_some() { publish.reply(&reply) } else { publish })
                    .wait()
                    .unwrap();
            }
        }
    };
    let ((), received) = both(forward, || {
        let offer = || Sender::offer(&bus.sending, "via.files", "", None, &small()).wait();
        let (sender, receiver) = both(offer, || bus.accept(&small()));
        let outcome = sender.and_then(|sender| Ok(complete((sender, receiver?), &data)));
        frames.unsubscribe();
        outcome.and_then(|(sent, received)| sent.and(received))
    });
    assert_eq!((received.unwrap(), losses), (data, vec![]));
}

#[test]
fn wrong_sizes_fail_at_both_ends() {
    let (bus, limited) = (Bus::start(&[]), Options { bytes_max: 500, ..small() });
    assert_fails(bus.offer(Some(501), &small(), &limited).0, "limit of 500");
    for (size, written, reason) in
        [(None, 501, "limit"), (Some(9), 8, "announced"), (Some(9), 10, "announced")]
    {
        let (sent, received) = complete(bus.open(size, &small(), &limited), &noise(written));
        assert_fails(sent, reason);
        assert_fails(received, reason);
    }
    let offer = |size, options| Sender::offer(&bus.sending, "nobody", "", Some(size), &options).wait();
    assert!(matches!(offer(1 << 30, small()), Err(TransferError::Client(ClientError::NoResponders))));
    assert_fails(offer((1 << 30) + 1, small()), "limit");
    assert_fails(offer(1, Options { window: 0, ..small() }), "at least 1");
}

#[test]
fn unfinished_transfer_never_looks_complete() {
    let bus = Bus::start(&[]);
    let open = || bus.open(None, &small(), &small());
    let (sender, mut receiver) = open();
    drop(sender);
    assert_fails(receiver.read().wait(), "dropped");

    let (sender, mut receiver) = open();
    let refuse = || receiver.read().wait().map(|_| receiver.abort("the disk is full"));
    assert_fails(both(refuse, || sender.finish().wait()).1, "the disk is full");

    let (mut sender, receiver) = open();
    assert!(sender.write(&noise(9000)).wait_timeout(Duration::from_millis(1)).is_none());
    assert_fails(sender.finish().wait(), "cancelled");
    assert_fails(receiver.confirm().wait(), "unread");
}

#[test]
fn answer_to_a_stranger_is_not_a_signed_message() {
    let (bus, options) = (Bus::start(&[]), Options { codec: signing(2, 1), ..small() });
    let offer = ringbolt_client::Publish::new("files", b"unsigned");
    let (answer, _) =
        both(|| bus.sending.send_request(offer, Duration::from_secs(60)).wait(), || bus.accept(&options));
    assert!(matches!(signing(1, 2).open("files", &answer.unwrap().payload), Err(Error::Signature)));
}
