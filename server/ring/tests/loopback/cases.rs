//! The ring over real loopback sockets: bytes arrive whole, buffers run out without loss, and
//! operations end in order.

use ringbolt_ring::*;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;

fn ring(buffers: u16, buffer_bytes: u32) -> Ring {
    ring_of(BufferRingConfig { buffer_bytes, buffers, favoured: None, huge_pages: false })
}

fn ring_of(buffers: BufferRingConfig) -> Ring {
    Ring::with_backend(
        RingConfig { entries: 64, completion_entries: 256, slots: 64, buffers },
        super::backend(),
    )
    .expect("a ring")
}

pub fn kernel_version() -> Vec<u32> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("Linux");
    release.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

fn next(ring: &mut Ring) -> Completion {
    for _ in 0..1000 {
        if let Some(completion) = ring.next() {
            return completion;
        }
        ring.turn(Wait::Block(Some(Duration::from_millis(10)))).expect("turn");
    }
    panic!("nothing completed within ten seconds");
}

fn accept(ring: &mut Ring, listener: &TcpListener) -> (Slot, TcpStream) {
    ring.accept(0, listener.as_fd()).expect("accept");
    let client = TcpStream::connect(listener.local_addr().expect("address")).expect("connect");
    match next(ring) {
        Completion::Accepted { outcome: AcceptOutcome::Connection(slot), armed: true, .. } => (slot, client),
        other => panic!("{other:?}"),
    }
}

#[test]
fn received_bytes_are_echoed_whole_through_owned_and_shared_chunks() {
    let mut ring = ring(8, 1024);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    ring.receive(slot).expect("receive");
    client.write_all(b"hello").expect("write");
    let Completion::Received { outcome: ReceiveOutcome::Data { buffer, armed: true }, .. } = next(&mut ring)
    else {
        panic!("no data");
    };
    let echo = ring.bytes(&buffer).to_vec();
    ring.recycle(buffer);
    ring.send(slot, vec![Chunk::Owned(echo), Chunk::Shared(bytes::Bytes::from_static(b" world"))])
        .expect("send");
    let Completion::Sent { bytes: 11, error: None, chunks, .. } = next(&mut ring) else { panic!("not sent") };
    assert_eq!(chunks.len(), 2);
    let mut answer = [0; 11];
    client.read_exact(&mut answer).expect("read");
    assert_eq!(&answer, b"hello world");
    drop(client);
    assert!(matches!(next(&mut ring), Completion::Received { outcome: ReceiveOutcome::EndOfStream, .. }));
    ring.close(slot).expect("close");
    assert!(matches!(next(&mut ring), Completion::Closed { .. }));
}

#[test]
fn a_dropped_ring_has_closed_its_sockets() {
    let mut ring = ring(8, 1024);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    ring.receive(slot).expect("receive");
    client.set_nonblocking(true).expect("nonblocking");
    drop(ring);
    assert_eq!(client.read(&mut [0]).ok(), Some(0));
}

#[test]
fn a_closed_socket_is_freed_beside_an_older_receive() {
    let mut ring = ring(8, 1024);
    let (staying, _silent_client) = UnixStream::pair().expect("a pair");
    ring.install(Slot(0), staying.into()).expect("install");
    ring.receive(Slot(0)).expect("receive");
    for _ in 0..3 {
        let (leaving, mut client) = UnixStream::pair().expect("a pair");
        ring.install(Slot(1), leaving.into()).expect("install");
        ring.close(Slot(1)).expect("close");
        assert!(matches!(next(&mut ring), Completion::Closed { slot: Slot(1) }));
        client.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
        assert_eq!(client.read_to_end(&mut Vec::new()).expect("the end of the stream"), 0);
    }
}

#[test]
fn an_operation_behind_a_close_reaches_no_other_socket() {
    let mut ring = ring(8, 1024);
    ring.install(Slot(0), UnixStream::pair().expect("a pair").0.into()).expect("install");
    ring.close(Slot(0)).expect("close");
    assert!(matches!(next(&mut ring), Completion::Closed { .. }));
    // One of these is likely to get the number of the closed descriptor.
    let _others = UnixStream::pair().expect("a pair");
    ring.send(Slot(0), vec![Chunk::Owned(vec![7])]).expect("send");
    let Completion::Sent { error: Some(error), .. } = next(&mut ring) else { panic!("it was sent") };
    assert_eq!(error.raw_os_error(), Some(libc::EBADF));
}

#[test]
fn a_socket_that_is_installed_over_another_replaces_it() {
    let mut ring = ring(8, 1024);
    let [mut first, mut second] = [(); 2].map(|()| {
        let (own, client) = UnixStream::pair().expect("a pair");
        ring.install(Slot(5), own.into()).expect("install");
        client
    });
    ring.send(Slot(5), vec![Chunk::Owned(vec![7])]).expect("send");
    assert!(matches!(next(&mut ring), Completion::Sent { error: None, .. }));
    assert_eq!([first.read(&mut [0]).ok(), second.read(&mut [0]).ok()], [Some(0), Some(1)]);
}

#[test]
fn a_dropped_ring_frees_the_files_that_it_held_or_was_closing() {
    for _ in 0..20 {
        let mut ring = ring(8, 1024);
        let pair = || {
            let (own, client) = UnixStream::pair().expect("a pair");
            client.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
            (OwnedFd::from(own), client)
        };
        let ((held, of_held), (released, of_released)) = (pair(), pair());
        ring.hold(held).expect("hold");
        ring.release(Arc::new(released.into())).expect("release");
        drop(ring);
        for mut client in [of_held, of_released] {
            // The teardown of the ring interrupts this thread.
            assert_eq!(client.read_to_end(&mut Vec::new()).expect("the end of the stream"), 0);
        }
    }
}

#[test]
fn a_limit_on_receives_leaves_the_rest_in_the_socket_or_an_older_kernel_refuses_it() {
    let mut ring = ring(64, 256);
    if !ring.limit_receives(1024).expect("a probe") {
        // On an older kernel, the right behaviour is that the probe refuses.
        return assert!(kernel_version() < vec![6, 17], "this kernel has the limit");
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    let sent: Vec<u8> = (0..8192u32).map(|n| (n % 251) as u8).collect();
    client.write_all(&sent).expect("write");
    // Every other part is received with a quota that is smaller than the limit.
    for part in sent.chunks(1024 + 512).flat_map(|two| two.chunks(1024)) {
        let buffers = part.len() / 256;
        match buffers {
            4 => ring.receive(slot).expect("receive"),
            _ => ring.receive_ration(slot, buffers as u16).expect("receive"),
        }
        for (number, bytes) in part.chunks(256).enumerate() {
            let Completion::Received { outcome: ReceiveOutcome::Data { buffer, armed }, .. } =
                next(&mut ring)
            else {
                panic!("no data");
            };
            assert_eq!((ring.bytes(&buffer), armed), (bytes, number + 1 < buffers));
            ring.recycle(buffer);
        }
    }
}

#[test]
fn a_reset_is_reported_behind_any_number_of_buffers() {
    for (earlier, buffers) in
        [1, 31, 32, 33, 34, 64, 70, 100].map(|last| (0, last)).into_iter().chain([(20, 20)])
    {
        let mut ring = ring(128, 256);
        ring.limit_receives(32 * 256).expect("a probe");
        let slot = reset_behind(&mut ring, earlier, buffers * 256);
        loop {
            let Completion::Received { outcome, .. } = next(&mut ring) else { panic!("not a receive") };
            match outcome {
                ReceiveOutcome::Data { buffer, armed } => {
                    ring.recycle(buffer);
                    if armed {
                        continue;
                    }
                }
                ReceiveOutcome::Cancelled | ReceiveOutcome::BuffersExhausted => {}
                ReceiveOutcome::Failed(_) | ReceiveOutcome::EndOfStream => break,
            }
            ring.receive(slot).expect("receive");
        }
    }
}

/// A connection with an armed receive, which has filled `earlier` buffers. Its peer has then sent `bytes`
/// bytes and a reset.
fn reset_behind(ring: &mut Ring, earlier: usize, bytes: usize) -> Slot {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(ring, &listener);
    ring.receive(slot).expect("receive");
    client.write_all(&vec![0; earlier * 256]).expect("write");
    for _ in 0..earlier {
        let Completion::Received { outcome: ReceiveOutcome::Data { buffer, .. }, .. } = next(ring) else {
            panic!("no data");
        };
        ring.recycle(buffer);
    }
    // Closing a socket with unread data sends a reset.
    ring.send(slot, vec![Chunk::Owned(vec![0])]).expect("send");
    assert!(matches!(next(ring), Completion::Sent { .. }));
    client.write_all(&vec![0; bytes]).expect("write");
    slot
}

/// Without the cancel, Linux 7.3 reports the 40 buffers and then nothing.
#[test]
fn a_cancel_ends_a_receive_that_had_many_buffers_to_fill_before_a_reset() {
    let mut ring = ring(64, 256);
    let slot = reset_behind(&mut ring, 0, 40 * 256);
    ring.turn(Wait::Poll).expect("turn");
    ring.cancel_receive(slot).expect("cancel");
    while let Completion::Received { outcome: ReceiveOutcome::Data { buffer, armed: true }, .. } =
        next(&mut ring)
    {
        ring.recycle(buffer);
    }
}

#[test]
fn running_out_of_buffers_loses_nothing() {
    let mut ring = ring(2, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    let sent: Vec<u8> = (0..10_000u32).map(|n| n as u8).collect();
    client.write_all(&sent).expect("write");
    ring.receive(slot).expect("receive");
    let (mut got, mut held, mut exhausted) = (Vec::new(), Vec::new(), 0);
    while got.len() < sent.len() {
        let Completion::Received { outcome, .. } = next(&mut ring) else { panic!("only receives run") };
        match outcome {
            ReceiveOutcome::Data { buffer, .. } => {
                got.extend_from_slice(ring.bytes(&buffer));
                held.push(buffer);
            }
            ReceiveOutcome::BuffersExhausted => {
                exhausted += 1;
                held.drain(..).for_each(|buffer| ring.recycle(buffer));
                ring.receive(slot).expect("re-arm");
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(exhausted > 0, "two buffers of 256 bytes cannot hold 10 000 bytes");
    assert_eq!(got, sent);
}

#[test]
fn a_few_buffers_go_round_until_more_are_needed_at_once_and_again_when_it_is_calm() {
    let mut ring =
        ring_of(BufferRingConfig { buffer_bytes: 256, buffers: 16, favoured: Some(4), huge_pages: false });
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    client.set_nodelay(true).expect("an option");
    ring.receive(slot).expect("receive");
    // Returns the number of distinct buffers that the writes arrived in, and how often the receive ended.
    let mut pass = |writes: usize, bytes: usize| {
        let (mut used, mut ends) = (BTreeSet::new(), 0);
        for number in 0..writes {
            let sent: Vec<u8> = (0..bytes).map(|at| ((number + at) % 251) as u8).collect();
            client.write_all(&sent).expect("write");
            let mut got = Vec::new();
            while got.len() < bytes {
                match next(&mut ring) {
                    Completion::Received {
                        outcome: ReceiveOutcome::Data { buffer, armed: true }, ..
                    } => {
                        got.extend_from_slice(ring.bytes(&buffer));
                        used.insert(ring.bytes(&buffer).as_ptr());
                        ring.recycle(buffer);
                    }
                    Completion::Received { outcome: ReceiveOutcome::Cancelled, .. } => {
                        ends += 1;
                        ring.receive(slot).expect("re-arm");
                    }
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!((got, ring.buffers_free()), (sent, 16));
        }
        (used.len(), ends)
    };
    for _ in 0..2 {
        pass(17_000, 1);
        assert_eq!(pass(100, 1), (4, 0));
        assert_eq!(pass(100, 12 * 256), (16, 1));
        assert_eq!(pass(100, 1), (16, 0));
    }
}

#[test]
fn a_turn_fills_no_more_buffers_than_the_limit_once_the_kernel_has_used_those_it_had() {
    let mut ring = ring(16, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    client.write_all(&[0; 100 * 256]).expect("write");
    for (limit, expected) in [(3, 16), (3, 3), (3, 3), (100, 3), (100, 16), (1, 16), (1, 1)] {
        ring.limit_buffers(limit);
        ring.receive(slot).expect("receive");
        let mut filled = 0;
        while let Completion::Received { outcome: ReceiveOutcome::Data { buffer, .. }, .. } = next(&mut ring)
        {
            ring.recycle(buffer);
            filled += 1;
        }
        assert_eq!((filled, ring.buffers_free()), (expected, limit.min(16)));
    }
}

#[test]
fn buffers_that_the_kernel_has_are_filled_as_far_as_was_said_last() {
    let mut ring = ring(16, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    client.write_all(&[0; 100 * 256]).expect("write");
    ring.limit_buffers(7);
    for bytes in [10, 256, 1, 1, 100, 256] {
        ring.set_fill(bytes as u32);
        ring.receive(slot).expect("receive");
        let (expected, mut filled) = (vec![bytes; ring.buffers_provided().into()], Vec::new());
        while let Completion::Received { outcome: ReceiveOutcome::Data { buffer, .. }, .. } = next(&mut ring)
        {
            filled.push(ring.bytes(&buffer).len());
            ring.recycle(buffer);
        }
        assert_eq!(filled, expected);
    }
}

#[test]
fn a_send_larger_than_the_socket_buffer_reports_its_parts_and_completes_once_and_whole() {
    let mut ring = ring(8, 1024);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    let sent: Vec<u8> = (0..32u32 << 20).map(|n| (n >> 3) as u8).collect();
    let (left, right) = sent.split_at(10 << 20);
    ring.send(slot, vec![Chunk::Owned(left.to_vec()), Chunk::Owned(right.to_vec())]).expect("send");
    let total = sent.len();
    let reader = std::thread::spawn(move || {
        let mut got = vec![0; total];
        client.read_exact(&mut got).expect("read");
        got
    });
    assert!(matches!(next(&mut ring), Completion::SentPart { .. }));
    let last = std::iter::repeat_with(|| next(&mut ring))
        .find(|completion| !matches!(completion, Completion::SentPart { .. }));
    assert!(matches!(last, Some(Completion::Sent { bytes, error: None, .. }) if bytes == total));
    assert!(reader.join().expect("reader") == sent);
}

#[test]
fn a_send_leaves_in_portions_wherever_they_cut_its_chunks() {
    let mut ring = ring(8, 1024);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    for portion in 1..=9 {
        ring.set_portions(1, portion);
        ring.send(slot, ["abc", "d", "efgh"].map(|text| Chunk::Owned(text.into())).into()).expect("send");
        for _ in 1..8u32.div_ceil(portion) {
            assert!(matches!(next(&mut ring), Completion::SentPart { .. }));
        }
        assert!(matches!(next(&mut ring), Completion::Sent { bytes: 8, error: None, .. }));
        let mut got = [0; 8];
        client.read_exact(&mut got).expect("read");
        assert_eq!(&got, b"abcdefgh");
    }
}

#[test]
fn a_doorbell_wakes_a_blocked_ring_and_can_ring_again() {
    let mut ring = ring(2, 256);
    let doorbell = Doorbell::new().expect("eventfd");
    ring.listen_to(&doorbell).expect("listen");
    for _ in 0..3 {
        let remote = doorbell.clone();
        let ringer = std::thread::spawn(move || remote.ring());
        assert!(matches!(next(&mut ring), Completion::Doorbell));
        ringer.join().expect("ringer");
    }
}

#[test]
fn an_installed_socket_connects_and_a_refused_connection_is_reported() {
    let mut ring = ring(2, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("address");
    let socket = || socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("socket");
    ring.install(Slot(3), socket().into()).expect("install");
    ring.connect(Slot(3), &address.into()).expect("connect");
    assert!(matches!(next(&mut ring), Completion::Connected { slot: Slot(3), error: None }));
    drop(listener);
    ring.install(Slot(4), socket().into()).expect("install");
    ring.connect(Slot(4), &address.into()).expect("connect");
    assert!(matches!(next(&mut ring), Completion::Connected { slot: Slot(4), error: Some(_) }));
}

#[test]
fn a_cancelled_receive_says_so_and_can_be_armed_again() {
    let mut ring = ring(4, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, mut client) = accept(&mut ring, &listener);
    ring.receive(slot).expect("receive");
    ring.cancel_receive(slot).expect("cancel");
    assert!(matches!(next(&mut ring), Completion::Received { outcome: ReceiveOutcome::Cancelled, .. }));
    client.write_all(b"later").expect("write");
    ring.receive(slot).expect("again");
    let Completion::Received { outcome: ReceiveOutcome::Data { buffer, .. }, .. } = next(&mut ring) else {
        panic!("no data");
    };
    assert_eq!(ring.bytes(&buffer), b"later");
    ring.recycle(buffer);
}

#[test]
fn a_unix_socket_is_accepted_and_connected_like_any_other() {
    let folder = std::env::temp_dir().join(format!("ringbolt-ring-{}.socket", std::process::id()));
    let listener = std::os::unix::net::UnixListener::bind(&folder).expect("bind");
    let mut ring = ring(4, 256);
    ring.accept(0, listener.as_fd()).expect("accept");
    let socket = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).expect("socket");
    ring.install(Slot(40), socket.into()).expect("install");
    ring.connect(Slot(40), &Address::Unix(folder.clone())).expect("connect");
    let (mut accepted, mut connected) = (None, false);
    while accepted.is_none() || !connected {
        match next(&mut ring) {
            Completion::Accepted { outcome: AcceptOutcome::Connection(slot), .. } => accepted = Some(slot),
            Completion::Connected { slot: Slot(40), error: None } => connected = true,
            other => panic!("{other:?}"),
        }
    }
    let slot = accepted.expect("accepted");
    ring.receive(slot).expect("receive");
    ring.send(Slot(40), vec![Chunk::Owned(b"local".to_vec())]).expect("send");
    loop {
        match next(&mut ring) {
            Completion::Received { outcome: ReceiveOutcome::Data { buffer, .. }, .. } => {
                assert_eq!(ring.bytes(&buffer), b"local");
                ring.recycle(buffer);
                break;
            }
            Completion::Sent { error: None, .. } => {}
            other => panic!("{other:?}"),
        }
    }
    std::fs::remove_file(folder).expect("remove");
}

/// The kernel shuts a socket down on another thread, which looks up the slot only when it runs.
#[test]
fn shutting_down_before_a_close_spares_whoever_has_the_slot_next() {
    let mut ring = ring(2, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (mut slot, mut client) = accept(&mut ring, &listener);
    for round in 0..2000 {
        ring.shut_down(slot).expect("shut down");
        ring.close(slot).expect("close");
        let old = std::mem::replace(
            &mut client,
            TcpStream::connect(listener.local_addr().expect("address")).expect("connect"),
        );
        let (mut shut, mut closed, mut accepted) = (false, false, None);
        while !shut || !closed || accepted.is_none() {
            match next(&mut ring) {
                Completion::ShutDown { .. } => shut = true,
                Completion::Closed { .. } => closed = true,
                Completion::Accepted { outcome: AcceptOutcome::Connection(next), .. } => {
                    accepted = Some(next);
                }
                other => panic!("{other:?}"),
            }
        }
        drop(old);
        slot = accepted.expect("the loop ends with it");
        ring.send(slot, vec![Chunk::Shared(bytes::Bytes::from_static(b"x"))]).expect("send");
        let sent = next(&mut ring);
        assert!(matches!(sent, Completion::Sent { error: None, .. }), "round {round}: {sent:?}");
    }
}

#[test]
fn a_peer_is_looked_up_once_and_that_of_a_unix_socket_has_no_address() {
    let mut ring = ring(2, 256);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (slot, client) = accept(&mut ring, &listener);
    ring.look_up_peer(slot).expect("look up");
    let Completion::Peer { address, .. } = next(&mut ring) else { panic!("no peer") };
    assert!(address.is_none_or(|address| address == client.local_addr().expect("address")), "{address:?}");
    // The look-up has completed, so the cancel has no effect and reports nothing.
    ring.cancel_look_up(slot).expect("cancel");
    let name = format!("ringbolt-loopback-{}", std::process::id());
    let name = SocketAddr::from_abstract_name(name).expect("a name");
    let listener = UnixListener::bind_addr(&name).expect("bind");
    ring.accept(1, listener.as_fd()).expect("accept");
    let _client = UnixStream::connect_addr(&name).expect("connect");
    let Completion::Accepted { outcome: AcceptOutcome::Connection(slot), .. } = next(&mut ring) else {
        panic!("not accepted")
    };
    ring.look_up_peer(slot).expect("look up");
    assert!(matches!(next(&mut ring), Completion::Peer { address: None, .. }));
}

#[test]
fn a_shutdown_ends_a_send_that_the_peer_does_not_read() {
    let mut ring = ring(8, 1024);
    let (ours, _theirs) = UnixStream::pair().expect("a pair");
    ring.install(Slot(0), ours.into()).expect("install");
    ring.send(Slot(0), vec![Chunk::Owned(vec![0; 16 << 20])]).expect("send");
    assert!(matches!(next(&mut ring), Completion::SentPart { .. }));
    ring.shut_down(Slot(0)).expect("shut down");
    while !matches!(next(&mut ring), Completion::Sent { error: Some(_), .. }) {}
}

#[test]
fn the_end_of_a_stream_is_seen_when_it_arrives_with_the_last_bytes() {
    let mut ring = ring(8, 1024);
    let (slot, mut client) = accept(&mut ring, &TcpListener::bind("127.0.0.1:0").expect("bind"));
    client.write_all(b"last").expect("write");
    drop(client);
    ring.receive(slot).expect("receive");
    assert!(matches!(next(&mut ring), Completion::Received { outcome: ReceiveOutcome::Data { .. }, .. }));
    assert!(matches!(next(&mut ring), Completion::Received { outcome: ReceiveOutcome::EndOfStream, .. }));
}

#[test]
fn file_calls_write_read_punch_and_unlink() {
    let mut ring = ring(2, 256);
    let name = CString::new(format!("ring-{}-{:?}", std::process::id(), std::thread::current().id()))
        .expect("a name");
    let mut call = |file: &Arc<File>, call| {
        ring.call(3, Arc::clone(file), call, false).expect("call");
        let Completion::File { ticket: 3, outcome } = next(&mut ring) else { panic!("another completion") };
        outcome
    };
    let directory = Arc::new(File::open(std::env::temp_dir()).expect("a directory"));
    let open = FileCall::Open { name: name.clone(), flags: libc::O_RDWR | libc::O_CREAT };
    let FileOutcome::Opened(file) = call(&directory, open) else { panic!("not opened") };
    assert!(matches!(call(&directory, FileCall::Unlink { name: name.clone() }), FileOutcome::Done(_)));
    assert!(matches!(call(&directory, FileCall::Unlink { name }), FileOutcome::Failed(..)));
    let (file, mut expected) = (Arc::new(file), Vec::new());
    for flush in [None, Some(FlushForm::Linked), Some(FlushForm::Dsync)] {
        let (offset, bytes) = (expected.len() as u64, (0..1_200_000).map(|at| (at % 251) as u8).collect());
        expected.extend(&bytes);
        assert!(matches!(call(&file, FileCall::Write { offset, bytes, flush }), FileOutcome::Done(_)));
    }
    for other in [FileCall::Punch { offset: 4096, bytes: 4096 }, FileCall::SyncData, FileCall::SyncAll] {
        assert!(matches!(call(&file, other), FileOutcome::Done(_)));
    }
    expected[4096..8192].fill(0u8);
    let read = call(&file, FileCall::Read { offset: 0, bytes: 4 << 20 });
    assert!(matches!(read, FileOutcome::Done(bytes) if bytes == expected));
}

#[test]
fn an_adopted_socket_gets_a_free_slot_until_the_table_is_full() {
    let mut ring = ring(8, 1024);
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let (accepted, _client) = accept(&mut ring, &listener);
    let mut slots = BTreeSet::from([accepted]);
    loop {
        let (own, mut other) = UnixStream::pair().expect("a pair");
        ring.adopt(300, own.into()).expect("adopt");
        let Completion::Accepted { listener: 300, outcome, armed: false } = next(&mut ring) else {
            panic!("not adopted")
        };
        let AcceptOutcome::Connection(slot) = outcome else {
            assert_eq!(other.read(&mut [0]).expect("read"), 0, "a refused socket is closed");
            break;
        };
        assert!(slots.insert(slot), "{slot:?} is in use");
        ring.send(slot, vec![Chunk::Owned(vec![7])]).expect("send");
        assert!(matches!(next(&mut ring), Completion::Sent { error: None, .. }));
        assert_eq!(other.read(&mut [0; 2]).expect("read"), 1);
    }
    assert_eq!(slots.len(), 64);
}
