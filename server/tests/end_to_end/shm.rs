//! The shared-memory transport, with correct and faulty clients, on both I/O backends.

use crate::harness::dice::Dice;
use crate::harness::http;
use crate::harness::native::{Client, Got, Shm, Stream, hello, publish_frame};
use crate::harness::server::{PATIENCE, Server, await_some, program};
use ringbolt_protocol::native::control::{CloseCode, SlowConsumer, encode_control};
use ringbolt_shm::{Connection, Layout, Options, Preamble, Region};
use ringbolt_testkit::seeds;
use rustix::fs::{FallocateFlags, SealFlags};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::time::Instant;

const OPTIONS: Options = Options { timeout: PATIENCE, slots: 2, slot_bytes: 100_000 };
const VIOLATIONS: &str = "ringbolt_connections_closed_total{reason=\"protocol_error\"}";

fn servers(flags: &str) -> impl Iterator<Item = Server> {
    ["auto", "epoll"].into_iter().map(move |io| {
        let (folder, mut command) = (tempfile::tempdir().unwrap(), program());
        command.args(["--io", io, "--native-unix"]).arg(folder.path().join("socket"));
        Server::start_in(
            folder,
            command,
            &flags.split_whitespace().chain(["--log", "off"]).collect::<Vec<_>>(),
        )
    })
}

fn connect_or_fall_back(server: &Server) -> Client {
    let mut client =
        Client::over(match ringbolt_shm::connect(&server.folder.path().join("socket"), &OPTIONS).unwrap() {
            Connection::Shared(stream) => Stream::Shm(Shm(stream)),
            Connection::Socket(socket) => Stream::Unix(socket),
        });
    client.greet();
    client
}

fn connect(server: &Server) -> Client {
    let mut client = connect_or_fall_back(server);
    stream(&mut client);
    client
}

fn stream(client: &mut Client) -> &mut ringbolt_shm::Stream {
    let Stream::Shm(Shm(stream)) = &mut client.stream else { panic!("the server declined") };
    stream
}

fn socket(server: &Server) -> UnixStream {
    UnixStream::connect(server.folder.path().join("socket")).unwrap()
}

/// A client that is about to confirm, with HELLO in its ring. Also returns the length of that frame.
fn raw(server: &Server) -> (UnixStream, Region, u64) {
    let socket = socket(server);
    let (layout, files) = ringbolt_shm::request_regions(&socket, &OPTIONS).unwrap();
    for (file, bytes) in files.iter().zip([layout.client_bytes(), layout.server_bytes()]) {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes as u64).unwrap();
    }
    let (mut region, mut frame) =
        (Region::map(files[0].as_fd(), layout.client_bytes(), true).unwrap(), Vec::new());
    rustix::fs::fcntl_add_seals(&files[0], SealFlags::FUTURE_WRITE).unwrap();
    encode_control(&hello(), &mut frame);
    region.overwrite(4096, &frame);
    (socket, region, frame.len() as u64)
}

fn await_close(mut socket: UnixStream) {
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    if let Err(error) = socket.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

fn await_release(server: &Server) {
    for gauge in ["ringbolt_connections", "ringbolt_shm_connections", "ringbolt_shm_bytes"] {
        server.await_metric(gauge, |value| value == 0.0);
    }
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{}/{name}", server.pid())).unwrap();
    await_some("the end of all regions and sockets", || {
        let files = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().flatten();
        let targets: Vec<_> = files.flat_map(|file| file.path().read_link()).collect();
        // The table lists the listener and each accepted socket.
        let sockets = read("net/unix").matches(server.folder.path().to_str().unwrap()).count();
        (sockets == 1 && !format!("{targets:?}{}", read("maps")).contains("memfd:ringbolt-shm")).then_some(())
    });
}

fn transports(server: &Server) -> Vec<String> {
    let page = http::get(&server.admin, "/connz").json();
    let mut names: Vec<String> = page["connections"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["transport"].as_str().unwrap().into())
        .collect();
    names.sort();
    names
}

#[test]
fn messages_and_loans_larger_than_the_ring_arrive_in_order() {
    let payload =
        |number: usize| (0..number.pow(3) % 99_991).map(|at| (at % 251 + number) as u8).collect::<Vec<_>>();
    for server in servers("--shm-ring-bytes 4KiB") {
        let (mut publisher, mut subscribers) = (connect(&server), [connect(&server), server.connect()]);
        assert_eq!(transports(&server), ["shm", "shm", "tcp"]);
        for subscriber in &mut subscribers {
            subscriber.subscribe("a", None);
        }
        for number in 0..50 {
            let (payload, lender) = (payload(number), stream(&mut publisher).lender());
            let frame = publish_frame("a", None, 0, &payload);
            if number % 3 == 0 {
                let mut loan = await_some("a free slot", || lender.loan(payload.len()));
                loan.copy_from_slice(&payload);
                publisher.write(&frame[..frame.len() - payload.len()]);
                stream(&mut publisher).write_loan(loan).unwrap();
            } else {
                publisher.write(&frame);
            }
        }
        drop(publisher);
        for mut subscriber in subscribers {
            (0..50).for_each(|number| assert!(subscriber.delivery().payload == payload(number), "{number}"));
        }
        await_release(&server);
    }
}

#[test]
fn input_of_a_departed_client_is_processed_although_it_causes_replies() {
    for server in servers("") {
        let (mut publisher, mut subscriber) = (connect(&server), server.connect());
        publisher.subscribe("a", None);
        subscriber.subscribe("a", None);
        server.signal("STOP");
        publisher.write(&publish_frame("a", None, 0, &[7; 10_000]).repeat(20));
        drop(publisher);
        server.signal("CONT");
        (0..20).for_each(|_| assert_eq!(subscriber.delivery().payload, [7; 10_000]));
    }
}

#[test]
fn a_full_outbox_pauses_the_publisher_or_disconnects_the_subscriber() {
    let flags = "--shards 1 --payload-bytes-max 16KiB --outbox-bytes-max 256KiB \
                 --slow-consumer pause-publisher --send-stall-time-max 1m";
    for server in servers(flags) {
        let [mut publisher, mut slow, mut stuck] = [(); 3].map(|()| connect(&server));
        slow.subscribe("a", None);
        stuck.subscribe_with("a", None, SlowConsumer::Disconnect);
        std::thread::scope(|scope| {
            scope.spawn(|| (0..=255).for_each(|number| publisher.publish("a", &[number; 10_000])));
            server.await_metric("ringbolt_publishers_paused", |paused| paused == 1.0);
            (0..=255).for_each(|number| assert_eq!(slow.delivery().payload, [number; 10_000]));
        });
        assert!(stuck.rest().len() < 100);
        drop((publisher, slow, stuck));
        await_release(&server);
    }
}

#[test]
fn clients_over_the_budget_use_the_socket_until_memory_is_free() {
    for server in servers("--shm-bytes-max 600KiB") {
        let (mut first, second) = (connect(&server), connect_or_fall_back(&server));
        assert!(stream(&mut first).lender().loan(1).is_none());
        await_some("the fallback", || (transports(&server) == ["shm", "unix"]).then_some(()));
        server.await_metric("ringbolt_shm_declined_total", |count| count == 1.0);
        server.await_metric("ringbolt_shm_bytes", |bytes| bytes == 520.0 * 1024.0);
        drop((first, second));
        await_release(&server);
        connect(&server).barrier();
    }
    for server in servers("--shm-bytes-max 0").take(1) {
        assert!(matches!(connect_or_fall_back(&server).stream, Stream::Unix(_)));
    }
}

#[test]
fn a_polling_client_of_a_spinning_shard_needs_no_wakeups_and_hears_the_shutdown() {
    for mut server in servers("--shards 1 --wait latency").take(1) {
        let (mut client, started) = (connect(&server), Instant::now());
        for _ in 0..2000 {
            client.publish("a", b"");
        }
        server.await_metric("ringbolt_messages_in_total", |count| count == 2000.0);
        // The handshake needs some, and the shard may park the connection at each tick.
        let ticks = (started.elapsed().as_nanos() as u64).div_ceil(ringbolt_shard::TICK_NANOS);
        assert!(server.metric("ringbolt_shm_wakeups_total") <= 4.0 + ticks as f64);
        server.signal("TERM");
        assert_eq!(client.rest(), [Got::Closed(CloseCode::ShuttingDown)]);
        drop(client);
        assert!(server.await_exit().success());
    }
}

#[test]
fn a_client_that_breaks_a_rule_is_disconnected() {
    for server in servers("--shm-ring-bytes 4KiB") {
        let mut bystander = connect(&server);
        let lies: [&[(usize, u64)]; 6] = [
            &[(0, 4097)],
            &[(0, u64::MAX)],
            &[(8, 1), (1032, 2 << 32 | 1)],
            &[(8, 1), (1032, 100_001)],
            &[(8, 1), (1024, 1 << 40)],
            // Invalid frames follow the HELLO.
            &[(0, 4096)],
        ];
        for words in lies {
            let (mut socket, mut region, _) = raw(&server);
            words.iter().for_each(|(offset, word)| region.overwrite(*offset, &word.to_ne_bytes()));
            socket.write_all(&[0]).unwrap();
            await_close(socket);
        }

        // The server loads the read position once its refusals have filled the ring.
        let (mut liar, mut region, hello_bytes) = raw(&server);
        let frames = publish_frame("a..", None, 0, b"").repeat(100);
        region.overwrite(4096 + hello_bytes as usize, &frames);
        region.overwrite(0, &(hello_bytes + frames.len() as u64).to_ne_bytes());
        region.overwrite(128, &u64::MAX.to_ne_bytes());
        let (mut flooder, mut unsealed) = (raw(&server).0, socket(&server));
        ringbolt_shm::request_regions(&unsealed, &OPTIONS).unwrap();
        liar.write_all(&[0]).unwrap();
        flooder.write_all(&[0; 100]).unwrap();
        unsealed.write_all(&[0]).unwrap();
        [liar, flooder, unsealed].into_iter().for_each(await_close);

        server.await_metric(VIOLATIONS, |count| count == 9.0);
        bystander.barrier();
        drop(bystander);
        await_release(&server);
    }
}

#[test]
fn a_departed_client_cannot_have_its_loans_replayed() {
    for server in servers("").take(1) {
        let ((mut socket, mut region, position), frame) = (raw(&server), publish_frame("a", None, 0, b""));
        region.overwrite(4096 + (256 << 10), &frame);
        region.overwrite(1024, &[position, frame.len() as u64].map(u64::to_ne_bytes).concat().repeat(64));
        region.overwrite(8, &u64::MAX.to_ne_bytes());
        socket.write_all(&[0]).unwrap();
        drop((socket, region));
        server.await_metric(VIOLATIONS, |count| count == 1.0);
        await_release(&server);
        assert_eq!(server.metric("ringbolt_messages_in_total"), 0.0);
    }
}

#[test]
fn an_unfinished_handshake_times_out() {
    for server in servers("--hello-timeout 100ms") {
        let huge = Layout { ring_bytes: 0, slots: u32::MAX, slot_bytes: u32::MAX };
        let sockets = [1, 2].map(|version| {
            let mut socket = socket(&server);
            // On a slow machine, the timeout may come first.
            let _ = socket.write_all(&Preamble { version, layout: huge }.encode());
            socket
        });
        sockets.into_iter().for_each(await_close);
        await_release(&server);
    }
}

/// `RINGBOLT_FUZZ_SECONDS` makes it run longer.
#[test]
fn clients_that_scribble_over_their_regions_harm_nobody() {
    let (quick, seconds) = (seeds::range(30), seeds::number("RINGBOLT_FUZZ_SECONDS").unwrap_or(0));
    for server in servers("--shards 1 --shm-ring-bytes 4KiB") {
        let (mut bystander, started) = (connect(&server), Instant::now());
        bystander.subscribe("bystander", None);
        for seed in (quick.start..)
            .take_while(|seed| quick.contains(seed) || started.elapsed().as_secs() < seconds / 2)
        {
            let (mut dice, (mut socket, mut region, mut position)) = (Dice::new(seed), raw(&server));
            region
                .overwrite(4096 + position as usize, &publish_frame("a", Some("b"), 0, &[0; 20]).repeat(60));
            for round in 0..dice.below(8) {
                position += dice.below(600);
                region.overwrite(0, &position.to_ne_bytes());
                // The server may have closed the socket.
                let _ = socket.write(&[0]);
                bystander.publish("bystander", &seed.to_ne_bytes());
                for _ in 0..dice.below(1 << (2 * round)) {
                    let offset = [0, 8, 128, 256, 1024, 1032].get(dice.below(20) as usize).copied();
                    let word = dice.number() >> dice.below(64);
                    region.overwrite(offset.unwrap_or(dice.below(10_000) as usize), &word.to_ne_bytes());
                }
                assert_eq!(bystander.delivery().payload, seed.to_ne_bytes(), "seed {seed}");
            }
        }
        drop(bystander);
        await_release(&server);
        assert!(server.metric(VIOLATIONS) > 0.0);
    }
}

#[test]
fn the_socket_has_the_configured_mode() {
    for mode in [0o600, 0o666] {
        for server in servers(&format!("--shards 2 --native-unix-mode {mode:04o}")) {
            let file = std::fs::metadata(server.folder.path().join("socket")).unwrap();
            assert_eq!(file.permissions().mode() & 0o777, mode);
            connect(&server).barrier();
        }
    }
}

#[test]
fn bad_settings_are_refused() {
    for (flags, error) in [
        ("--native-unix s --shm-ring-bytes 5000", "write 8192"),
        ("--native-unix s --shm-ring-bytes 8MiB", "write 4KiB to 4MiB"),
        ("--native-unix s --shm-bytes-max 1KiB", "must fit one connection"),
        ("--native-unix s --native-unix-mode rw", "not an octal mode"),
        ("--native-unix s --native-unix-mode 432", "not an octal mode"),
        ("--native-unix s --native-unix-mode 4660", "not an octal mode"),
        ("--native-unix-mode 0660", "set native_unix"),
        ("--shm-bytes-max 1GiB", "set native_unix"),
    ] {
        let output = program().args(flags.split(' ')).output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
    }
}
