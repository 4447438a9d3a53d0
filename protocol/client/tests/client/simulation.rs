//! The session against a model server, with seeded cuts, stalls, refusals and lame duck notices.

use crate::support::{Outcome, assert_delivered, number_of, numbered, outcomes};
use fastrand::Rng;
use ringbolt_client::session::{Session, Token};
use ringbolt_client::{ConnectOptions, Credentials, Error, Event, Publish, Transport};
use ringbolt_protocol::command::{Deliver, Flags, SubjectRef};
use ringbolt_protocol::native::control::*;
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::encode;
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::native::notices::{Notices, position};
use ringbolt_testkit::seeds;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const SEND_BUFFER_BYTES: usize = 20_000;

/// One connection, as the server and the network see it.
#[derive(Default)]
pub struct Peer {
    to_server: Vec<u8>,
    pub to_client: Vec<u8>,
    /// The part of `to_client` that has reached the client.
    arrived: usize,
    /// SUBSCRIBED and PONG, which other answers overtake.
    held: Vec<u8>,
    messages: u64,
    has_notices: bool,
    version: &'static str,
    is_damaged: bool,
    subscriptions: BTreeMap<u32, String>,
}

impl Peer {
    fn welcome(&mut self, lame_duck: bool, connect_urls: &str) {
        let welcome = Welcome {
            correlation_id: 0,
            version: 1,
            server_id: "id",
            server_name: "model",
            server_version: self.version,
            shard: 0,
            connection_id: 1,
            frame_bytes_max: 9000,
            payload_bytes_max: 8192,
            subject_bytes_max: 255,
            subscriptions_max: 100,
            interned_subjects_max: 0,
            ping_interval_millis: 1000,
            account: "",
            user: "",
            expires_unix_millis: 0,
            streams: false,
        };
        let notices = Notices { wanted: false, lame_duck, connect_urls };
        encode_with_notices(&Control::Welcome(welcome), &notices, &mut self.to_client);
    }

    fn refuse(&mut self, frame_type: FrameType, code: RefusalCode, correlation_id: u64, id: u32) {
        let refusal = Refusal { correlation_id, code, frame_type, id, message: "no" };
        encode_control(&Control::Refusal(refusal), &mut self.to_client);
    }

    fn serve(&mut self, random: &mut Rng, routed: &mut Vec<u64>) {
        let (input, mut at) = (std::mem::take(&mut self.to_server), 0);
        while let Decoded::Frame { frame, consumed } =
            decode_frame(&input[at..], &DecodeLimits { body_bytes_max: 1 << 20 }).unwrap()
        {
            at += consumed;
            match frame {
                Frame::Publish(request) if request.reply.is_some() => {
                    let inbox = self.subscriptions.iter().find(|(_, pattern)| pattern.starts_with("_INBOX"));
                    assert!(inbox.is_some() || self.is_damaged, "a request overtook its inbox");
                    let reply = Deliver {
                        flags: Flags(0),
                        timestamp_nanos: 0,
                        correlation_id: request.correlation_id,
                        subscription_id: inbox.map_or(0, |(&id, _)| id),
                        subject: SubjectRef::Literal(request.reply.unwrap()),
                        reply: None,
                        header_bytes: 0,
                        payload: request.payload,
                    };
                    (0..random.u8(1..3)).for_each(|_| encode::deliver(&mut self.to_client, &reply));
                    routed.push(number_of(request.payload));
                    self.messages += 1;
                }
                Frame::Publish(publish) => self.route(&[publish.payload], random, routed),
                Frame::PublishBatch(batch) => {
                    self.route(&Vec::from_iter(batch.messages.payloads()), random, routed);
                }
                Frame::Control(control) => self.control(control, random),
                frame => panic!("{frame:?}"),
            }
        }
        self.to_server = input[at..].to_vec();
    }

    fn route(&mut self, payloads: &[&[u8]], random: &mut Rng, routed: &mut Vec<u64>) {
        let taken = if random.u8(..16) == 0 { random.usize(..payloads.len()) } else { payloads.len() };
        routed.extend(payloads[..taken].iter().map(|payload| number_of(payload)));
        if taken < payloads.len() {
            let id = if self.has_notices { position(self.messages + taken as u64) } else { 0 };
            self.refuse(FrameType::Publish, RefusalCode::NotPermitted, 0, id);
        }
        self.messages += payloads.len() as u64;
    }

    fn control(&mut self, control: Control<'_>, random: &mut Rng) {
        let is_overloaded = random.u8(..8) == 0;
        match control {
            Control::Hello(_) => self.welcome(false, "c:1"),
            Control::Ping(ping) if is_overloaded => {
                self.refuse(FrameType::Ping, RefusalCode::Overloaded, ping.correlation_id, 0);
            }
            Control::Ping(Ping { correlation_id }) => {
                encode_control(&Control::Pong(Pong { correlation_id }), &mut self.held);
            }
            Control::Subscribe(Subscribe { id, .. }) if is_overloaded => {
                self.refuse(FrameType::Subscribe, RefusalCode::Overloaded, 0, id);
            }
            Control::Subscribe(Subscribe { id, pattern, correlation_id, .. }) => {
                assert!(self.subscriptions.insert(id, pattern.into()).is_none() || self.is_damaged);
                encode_control(&Control::Subscribed(Subscribed { correlation_id, id }), &mut self.held);
            }
            Control::Unsubscribe(Unsubscribe { id, correlation_id, .. }) => {
                match self.subscriptions.remove(&id) {
                    Some(_) => encode_control(
                        &Control::Unsubscribed(Unsubscribed { correlation_id, id }),
                        &mut self.to_client,
                    ),
                    None => self.refuse(FrameType::Unsubscribe, RefusalCode::UnknownSubscription, 0, id),
                }
            }
            Control::Close(_) => encode_control(&control, &mut self.to_client),
            Control::Pong(_) => {}
            control => panic!("{control:?}"),
        }
    }
}

pub struct World {
    pub random: Rng,
    /// The server's output is altered, so the client may misjudge its subscriptions.
    pub is_damaged: bool,
    now: Instant,
    pub session: Session,
    pub peer: Option<Peer>,
    routed: Vec<u64>,
    events: Vec<Event>,
    subscriptions: BTreeSet<u32>,
    /// The publish number of each request, and the end of the publishes before each flush.
    requests: BTreeMap<Token, u64>,
    flushes: BTreeMap<Token, u64>,
    replies: Vec<(Token, Vec<u8>)>,
    results: Vec<(Token, Result<(), Error>)>,
}

impl World {
    pub fn new(seed: u64) -> World {
        let (now, options) = (Instant::now(), ConnectOptions::new().send_buffer_bytes(SEND_BUFFER_BYTES));
        let session = Session::new("a,b", options.retry_on_initial_connect(), seed, now).unwrap();
        let (peer, routed, events, subscriptions, requests, flushes, replies, results) = Default::default();
        let random = Rng::with_seed(seed);
        World {
            is_damaged: false,
            random,
            now,
            session,
            peer,
            routed,
            events,
            subscriptions,
            requests,
            flushes,
            replies,
            results,
        }
    }

    /// One action of the application or one fault, and some progress.
    pub fn step(&mut self) {
        let published = self.session.statistics().published;
        match self.random.u8(..100) {
            0..30 => self.publish(),
            30..36 => {
                let payload = numbered(published, 0);
                let request = Publish::new("ask", &payload);
                let request = if self.random.bool() { request.correlated() } else { request };
                self.requests.extend(self.session.request(request).map(|token| (token, published)));
            }
            36..44 => self.flushes.extend(self.session.flush().map(|token| (token, published))),
            44..47 => self.subscriptions.extend(self.session.subscribe("news".into())),
            47..50 => self.subscriptions.pop_last().into_iter().for_each(|id| self.session.unsubscribe(id)),
            50..52 => self.cut(Error::Disconnected("cut".into())),
            52 if self.session.is_connected() => self.peer.as_mut().unwrap().welcome(true, "c:1"),
            53..56 => self.now += Duration::from_millis(self.random.u64(..3000)),
            _ => {}
        }
        self.progress();
    }

    fn publish(&mut self) {
        let (subject, padding) = (["x", "y", "$z"][self.random.usize(..3)], 1 << self.random.u8(..14));
        for _ in 0..self.random.u8(1..20) {
            let number = self.session.statistics().published;
            let payload = numbered(number, self.random.usize(..padding));
            let before = self.session.outbox().buffered_bytes();
            if let Ok(given) = self.session.outbox().send(Publish::new(subject, &payload)) {
                assert!(given == number && before < SEND_BUFFER_BYTES);
            }
        }
    }

    fn cut(&mut self, error: Error) {
        if let Some(mut peer) = self.peer.take() {
            peer.to_server.truncate(self.random.usize(..=peer.to_server.len()));
            peer.serve(&mut self.random, &mut self.routed);
            self.session.disconnected(error, self.now);
        }
    }

    fn progress(&mut self) {
        self.now += Duration::from_millis(self.random.u64(..40));
        match self.session.tick(self.now) {
            Ok(Some(_)) => {
                self.peer = Some(Peer {
                    has_notices: self.random.u8(..8) > 0,
                    is_damaged: self.is_damaged,
                    ..Peer::default()
                });
                self.session.connected(Transport::Tcp, Credentials::default());
            }
            Ok(None) => assert!(self.session.deadline().is_none_or(|time| time >= self.now), "a busy loop"),
            Err(error) => self.cut(error),
        }
        if let Err(error) = self.transfer() {
            self.cut(error);
        }
        self.events.extend(std::iter::from_fn(|| self.session.next_event()));
        self.results.extend(std::iter::from_fn(|| self.session.next_outcome()));
    }

    fn transfer(&mut self) -> Result<(), Error> {
        let Some(peer) = &mut self.peer else { return Ok(()) };
        let mut part = |bytes: usize| self.random.usize(..=2 * bytes).min(bytes);
        peer.arrived += part(peer.to_client.len() - peer.arrived);
        let consumed = self.session.receive(&peer.to_client[..peer.arrived], &mut |reply, token, _| {
            self.replies.extend(token.map(|token| (token, reply.payload.to_vec())));
        })?;
        peer.to_client.drain(..consumed);
        peer.arrived -= consumed;
        let output = self.session.output();
        let bytes = part(output.len());
        peer.to_server.extend(&output[..bytes]);
        self.session.advance(bytes);
        if self.random.bool() {
            peer.serve(&mut self.random, &mut self.routed);
        } else {
            peer.to_client.append(&mut peer.held);
        }
        Ok(())
    }

    fn check(&self) {
        let outcomes = outcomes(&self.events, self.session.statistics());
        assert_delivered(&outcomes, &self.routed);
        assert!(self.routed.is_sorted());
        assert!(self.replies.iter().all(|(token, payload)| self.requests[token] == number_of(payload)));
        let answered = self.replies.iter().map(|reply| reply.0).chain(self.results.iter().map(|own| own.0));
        for token in self.requests.keys().chain(self.flushes.keys()) {
            assert_eq!(answered.clone().filter(|own| own == token).count(), 1, "answers to {token}");
        }
        let (requests, mut start) = (BTreeSet::from_iter(self.requests.values()), 0);
        for (&token, &end) in &self.flushes {
            let is_fine =
                |number| outcomes[number as usize] == Outcome::Accepted || requests.contains(&number);
            assert!(
                (start..end).all(is_fine) || !self.results.contains(&(token, Ok(()))),
                "a flush hid a loss"
            );
            start = end;
        }
    }
}

#[test]
fn every_publish_is_delivered_refused_or_reported_uncertain() {
    let mut totals = [0; 3];
    for seed in seeds::range(100) {
        println!("RINGBOLT_SEED={seed}");
        let mut world = World::new(seed);
        (0..400).for_each(|_| world.step());
        if world.random.bool() {
            (0..1500).for_each(|_| world.progress());
            assert!(world.session.is_connected() && !world.session.has_unsettled(), "no recovery");
            let restored = world.peer.as_ref().unwrap().subscriptions.iter().filter(|own| own.1 == "news");
            assert!(restored.map(|own| own.0).eq(&world.subscriptions));
        }
        world.session.close(world.now);
        (0..1000).for_each(|_| world.progress());
        assert_eq!(world.events.last(), Some(&Event::Closed(Error::Closed)));
        world.check();
        let counts = world.session.statistics();
        totals = [totals[0] + counts.accepted, totals[1] + counts.refused, totals[2] + counts.uncertain];
    }
    assert!(totals[0] > totals[2] && totals[1] > 0 && totals[2] > 0, "{totals:?}");
}

/// A session that has logged in at its first address.
fn logged_in(addresses: &str, options: ConnectOptions, advertised: &str, now: Instant) -> Session {
    let (mut session, mut peer) = (Session::new(addresses, options, 1, now).unwrap(), Peer::default());
    session.tick(now).unwrap().unwrap();
    session.connected(Transport::Tcp, Credentials::default());
    peer.welcome(false, advertised);
    session.receive(&peer.to_client, &mut |_, _, _| {}).unwrap();
    session.tick(now).unwrap();
    session
}

#[test]
fn result_goes_to_the_requester_or_else_to_the_server() {
    const ACK: &str = "$JS.ACK.ringbolt.w.1.2.2.3.0";
    for (reply, expected) in [
        ("Ringbolt-Reply: inbox\r\n", ("inbox", false)),
        ("Ringbolt-Reply: inbox\r\nRingbolt-Result: out\r\n", (ACK, true)),
        ("", (ACK, true)),
    ] {
        let mut session = logged_in("a", ConnectOptions::new(), "", Instant::now());
        let block = format!("NATS/1.0\r\n{reply}\r\n");
        let job = ringbolt_client::MessageRef {
            subscription: 2,
            subject: "jobs",
            reply: Some(ACK),
            headers: block.as_bytes(),
            payload: b"",
            priority: ringbolt_client::Priority::Normal,
            compression: ringbolt_client::Compression::None,
            correlation_id: 0,
            timestamp_nanos: 0,
        };
        session.outbox().respond(&job, b"done").unwrap();
        let mut sent = String::new();
        while let output @ [_, ..] = session.output() {
            let bytes = output.len();
            sent += &String::from_utf8_lossy(output);
            session.advance(bytes);
        }
        let subject = ["inbox", ACK].into_iter().find(|subject| sent.contains(subject));
        assert_eq!(subject.map(|subject| (subject, sent.contains("Ringbolt-Ack: result"))), Some(expected));
    }
}

/// Makes the next attempt to connect, which a server of this version answers.
fn greet(session: &mut Session, version: &'static str) -> Result<(), Error> {
    let (now, mut peer) = (session.deadline().unwrap(), Peer { version, ..Peer::default() });
    session.tick(now).unwrap().unwrap();
    session.connected(Transport::Tcp, Credentials::default());
    peer.welcome(false, "");
    let received = session.receive(&peer.to_client, &mut |_, _, _| {});
    received.map(drop).inspect_err(|error| session.disconnected(error.clone(), now))
}

#[test]
fn server_that_is_too_old_is_refused_at_a_connect_and_at_a_reconnect() {
    let now = Instant::now();
    let new = || Session::new("a", ConnectOptions::new().retry_on_initial_connect(), 1, now).unwrap();
    for version in ["0.6.0", "0.6.1+demo", "0.10.0", "1.0.0"] {
        greet(&mut new(), version).unwrap();
    }
    for version in ["0.1.0", "0.5.9+demo"] {
        let mut connected_before = logged_in("a", ConnectOptions::new(), "", now);
        connected_before.disconnected(Error::Disconnected("cut".into()), now);
        greet(&mut connected_before, version).unwrap_err();
        for mut session in [new(), connected_before] {
            let error = greet(&mut session, version).unwrap_err();
            let advice =
                format!("a:7700: the server reports ringbolt {version}; upgrade it to 0.6.0 or later");
            assert!(error.to_string().contains(&advice), "{error}");
            assert_eq!(std::iter::from_fn(|| session.next_event()).last(), Some(Event::Closed(error)));
        }
    }
}

#[test]
fn backoff_is_jittered_bounded_and_tries_every_address() {
    let mut delays = BTreeSet::new();
    for seed in 0..20 {
        let (mut now, options) = (Instant::now(), ConnectOptions::new().retry_on_initial_connect());
        let mut session = Session::new("a,b,/local", options, seed, now).unwrap();
        for round in 0..10 {
            let mut tried = [(); 3].map(|()| {
                let address = session.tick(now).unwrap().unwrap();
                session.disconnected(Error::Disconnected("refused".into()), now);
                address.to_string()
            });
            tried[1..].sort();
            assert_eq!(tried, ["unix:///local", "a:7700", "b:7700"]);
            let delay = session.deadline().unwrap() - now;
            assert!(delay <= Duration::from_millis((50 << round).min(5000)) && delays.insert(delay));
            now += delay;
        }
    }
    assert!(delays.last() > Some(&Duration::from_secs(4)));
}

#[test]
fn learned_addresses_keep_tls_and_cannot_point_at_the_clients_host() {
    let (now, advertised) = (Instant::now(), "127.0.0.1:1,unix:///run/x,192.0.2.1:7");
    for (options, expected) in [
        (ConnectOptions::new(), ("tls://192.0.2.1:7", Some("bus"))),
        (ConnectOptions::new().ignore_discovered_servers(), ("tls://bus:7700", None)),
    ] {
        let mut session = logged_in("tls://secret@bus", options.retain_servers_order(), advertised, now);
        session.disconnected(Error::Disconnected("cut".into()), now);
        let next = session.tick(session.deadline().unwrap()).unwrap().unwrap();
        assert_eq!((&*next.to_string(), next.tls_name.as_deref()), expected);
        assert_eq!(next.credentials.token, "secret");
    }
}

#[test]
fn silent_server_is_left_after_two_unanswered_pings() {
    let now = Instant::now();
    let mut session = logged_in("a", ConnectOptions::new(), "", now);
    let ticks = [10, 20, 30].map(|seconds| session.tick(now + Duration::from_secs(seconds)).is_ok());
    assert_eq!(ticks, [true, true, false]);
}

#[test]
fn unread_events_stay_bounded_and_still_cover_every_failed_publish() {
    let (mut session, mut peer) =
        (logged_in("a", ConnectOptions::new(), "", Instant::now()), Peer::default());
    for number in 0..10_000 {
        session.outbox().send(Publish::new("$single", b"")).unwrap();
        if number % 2 == 0 {
            peer.refuse(FrameType::Publish, RefusalCode::RateLimited, 0, position(number));
        }
    }
    session.receive(&peer.to_client, &mut |_, _, _| {}).unwrap();
    assert_eq!(session.next_event(), Some(Event::Uncertain { publishes: 0..2 * (5000 - 4096) - 1 }));
    assert_eq!(std::iter::from_fn(|| session.next_event()).count(), 4096);
}

#[test]
fn local_socket_stays_first_and_alone_never_leads_to_the_network() {
    for (addresses, second) in [("shm:///bus", "shm:///bus"), ("shm:///bus,a", "a:7700")] {
        let (mut now, options) = (Instant::now(), ConnectOptions::new().retain_servers_order());
        let mut session = logged_in(addresses, options, "192.0.2.1:7", now);
        for expected in ["shm:///bus", second] {
            session.disconnected(Error::Disconnected("cut".into()), now);
            now = session.deadline().unwrap();
            assert_eq!(session.tick(now).unwrap().unwrap().to_string(), expected);
        }
    }
}

#[test]
fn paused_client_stays_while_the_server_pings_and_leaves_when_it_stops() {
    let mut session = logged_in("a", ConnectOptions::new(), "", Instant::now());
    let ping = Control::Ping(Ping { correlation_id: 0 });
    for control in [Control::Flow(Flow { correlation_id: 0, paused: true }), ping, ping] {
        let mut frame = Vec::new();
        encode_control(&control, &mut frame);
        session.receive(&frame, &mut |_, _, _| {}).unwrap();
        assert!((0..3).all(|_| session.tick(session.deadline().unwrap()).is_ok()));
    }
    assert!(session.tick(session.deadline().unwrap()).is_err());
}

#[test]
fn closing_reports_unsent_publishes_as_refused_unless_others_are_uncertain() {
    for is_sent in [false, true] {
        let now = Instant::now();
        let mut session = logged_in("a", ConnectOptions::new(), "", now);
        session.outbox().send(Publish::new("a", b"")).unwrap();
        while is_sent && let bytes @ 1.. = session.output().len() {
            session.advance(bytes);
        }
        session.disconnected(Error::Disconnected("cut".into()), now);
        session.outbox().send(Publish::new("a", b"")).unwrap();
        session.close(now);
        match (is_sent, session.take_failure()) {
            (false, Err(Error::Refused { message, .. })) => assert!(message.contains("send 2"), "{message}"),
            outcome => assert!(matches!(outcome, (true, Err(Error::Uncertain(_)))), "{outcome:?}"),
        }
    }
}
