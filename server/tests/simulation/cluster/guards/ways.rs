//! The ways by which a restricted user at the near end gets a message onto a subject `t.NAME` of the account
//! `A`, which the stream `T` at the far end stores.

use super::site::{A, B, FAR, Hop, MIDDLE, Site, add_import};
use super::tasks::support::{records_config, task_count};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{SECOND, World, member, publish};
use ringbolt_protocol::mqtt::properties::{RESPONSE_TOPIC, Value};
use ringbolt_protocol::native::control::{Control, Hello, Proof, SlowConsumer};
use ringbolt_server::sim::cluster::{NATIVE_PORT, Socket};
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_server::sim::{Received, SimClient};
use ringbolt_shard::auth::LinkKind;
use serde_json::json;

/// The time that the servers get for the messages of one attempt.
pub const ATTEMPT_NANOS: u64 = SECOND / 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    Nats,
    Native,
    Mqtt,
    /// The certificate of the Sparkplug birth of the edge node `NAME`.
    Certificate,
    /// The state of the bridge `NAME`, which is below `$SYS`.
    BridgeState,
    /// Pipelined publishes. They form blocks on a server with streams, and runs on any other.
    Block,
    /// The result of a durable job.
    Result,
    Will,
    /// The will of a client whose node is killed.
    StoredWill,
    Republish,
    Source,
    /// A service import of the account `B`.
    Import,
    /// The verb `submit` for the capability `NAME`. The stream `TASKS` takes the place of `T`.
    Task,
    /// A NATS publish that expects the stream `$MQTT`. For this way and the following, the queue of an
    /// offline session at the far end takes the place of `T`.
    Command,
    /// An MQTT publish with QoS 1.
    Queued,
    /// The same on a leaf node whose hub keeps its sessions. It has no other hop.
    HubSession,
    /// The same on a leaf node whose hub has a store, and copies the message to the far region.
    Outbox,
}

#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// The last token of each message's subject.
    pub names: &'a [&'a str],
    /// The sender subscribes to it.
    pub reply: Option<&'a str>,
    pub body: &'a str,
}

/// A site that is set up for one way.
pub struct Path {
    pub site: Site,
    way: Way,
    worker: Socket,
}

impl Way {
    pub const ALL: [Way; 17] = [
        Way::Nats,
        Way::Native,
        Way::Mqtt,
        Way::Certificate,
        Way::BridgeState,
        Way::Block,
        Way::Result,
        Way::Will,
        Way::StoredWill,
        Way::Republish,
        Way::Source,
        Way::Import,
        Way::Task,
        Way::Command,
        Way::Queued,
        Way::HubSession,
        Way::Outbox,
    ];

    /// The unrestricted user of the sender's account.
    pub fn account(self) -> &'static str {
        if self == Way::Import { "B" } else { "A" }
    }

    /// The stream that stores the messages.
    pub fn stream(self) -> &'static str {
        match self {
            Way::Task => "TASKS",
            Way::Command | Way::Queued | Way::HubSession | Way::Outbox => "$MQTT",
            _ => "T",
        }
    }

    pub fn ends_in_session(self) -> bool {
        self.stream() == "$MQTT"
    }

    /// A path over each hop.
    pub fn paths(self, prepare: impl Fn(&mut World)) -> impl Iterator<Item = Path> {
        let hops: &[Hop] = match self {
            // Elsewhere the near end has no store, or the only one.
            Way::StoredWill => &[Hop::Route],
            Way::HubSession => &[Hop::Leaf],
            Way::Outbox => &[Hop::LeafAndGateway],
            _ => &Hop::ALL,
        };
        let sites = Site::each(hops, move |world| {
            world.mqtt.queued_percent = Some(100);
            if self == Way::HubSession {
                world.domains.insert(FAR, "hub".to_owned());
            }
            if self == Way::Outbox {
                world.disks.entry(MIDDLE).or_default();
            }
            if self == Way::Import {
                add_import(world, LinkKind::Service, (B, "in.*"), (A, "t.*"));
            }
            prepare(world);
        });
        sites.map(move |site| self.set_up(site))
    }

    fn set_up(self, mut site: Site) -> Path {
        site.log.push(format!("{self:?}"));
        // Only `T` is in memory, so that a quota applies to it alone.
        let mut target = if self == Way::Task { records_config() } else { json!({ "subjects": ["t.*"] }) };
        target["storage"] = "memory".into();
        let mut origin = json!({ "subjects": ["in.*"] });
        let transform = json!({ "src": "in.>", "dest": "t.>" });
        match self {
            Way::Certificate => target["subjects"] = json!(["$sparkplug.certificates.>"]),
            Way::BridgeState => {
                target["subjects"] = json!(["$SYS.broker.connection.*.state"]);
                target["no_ack"] = true.into();
            }
            Way::Republish => origin["republish"] = transform,
            Way::Source => target["sources"] = json!([{ "name": "IN", "subject_transforms": [transform] }]),
            _ => {}
        }
        if matches!(self, Way::Republish | Way::Source) {
            site.create_stream("A", "IN", origin);
        }
        site.create_stream("A", if self == Way::Task { "TASKS" } else { "T" }, target);
        if self.ends_in_session() {
            for user in ["A", "C"] {
                let mut device =
                    Device::connect_to(&mut site, FAR, v5("away").persistent(3600).as_user(user, "p"));
                device.listen(&mut site, "t/+", 1);
                device.leave(&mut site);
            }
        }
        let subscription = if self == Way::Result { "SUB jobs w;ack;durable;prefetch=64 1\r\n" } else { "" };
        let worker = site.client(FAR, "A", subscription);
        site.run(SECOND);
        Path { site, way: self, worker }
    }
}

impl Path {
    /// The number of messages in `T`, or of tasks.
    pub fn stored(&mut self) -> u64 {
        if self.way == Way::Task {
            return task_count(&mut self.site, (FAR, "A")) as u64;
        }
        if self.way.ends_in_session() {
            assert_eq!(self.queued("C"), 0, "the session of another account");
            return self.queued("A");
        }
        self.site.state("A", "T", "messages")
    }

    fn queued(&mut self, user: &str) -> u64 {
        let info = self.site.call((FAR, user), "$JS.API.STREAM.INFO.$MQTT", r#"{"subjects_filter":"m.>"}"#);
        let counts = info["state"]["subjects"].as_object().into_iter().flatten();
        counts.map(|(_, count)| count.as_u64().expect("a number")).sum()
    }

    /// Sends the messages on a new connection. Returns the number of answers that the sender has received, or
    /// `None` if it is no longer connected.
    pub fn send(&mut self, attempt: Attempt<'_>) -> Option<usize> {
        match self.way {
            Way::Native => Some(self.send_native(attempt)),
            Way::Mqtt | Way::Certificate | Way::BridgeState | Way::Queued | Way::HubSession | Way::Outbox => {
                Some(self.send_mqtt(attempt))
            }
            Way::Will | Way::StoredWill => {
                self.leave_wills(attempt);
                None
            }
            _ => Some(self.send_nats(attempt)),
        }
    }

    fn send_nats(&mut self, Attempt { names, reply, body }: Attempt<'_>) -> usize {
        let Path { site, way, worker } = self;
        let subscription = reply.map(|reply| format!("SUB {reply} 1\r\n")).unwrap_or_default();
        let client = site.near_client(&way.account().to_lowercase(), &subscription);
        for name in names {
            let (subject, header) = match way {
                Way::Result => ("jobs".to_owned(), format!("Ringbolt-Result: t.{name}")),
                Way::Republish | Way::Source | Way::Import => (format!("in.{name}"), String::new()),
                Way::Command => (format!("t.{name}"), "Nats-Expected-Stream: $MQTT".to_owned()),
                Way::Task => (format!("$TASKAPI.submit.{name}"), String::new()),
                _ => (format!("t.{name}"), String::new()),
            };
            let subjects = reply.map_or(subject.clone(), |reply| format!("{subject} {reply}"));
            site.write(client, publish(&subjects, &header, body).as_bytes());
            if *way != Way::Block {
                site.settle();
            }
        }
        site.echo_jobs(*worker, ATTEMPT_NANOS);
        site.text(client).matches("MSG ").count()
    }

    fn send_native(&mut self, Attempt { names, reply, body }: Attempt<'_>) -> usize {
        let near = self.site.near;
        let socket = self.site.connect(near, NATIVE_PORT);
        let mut client = SimClient::default();
        client.say(&Control::Hello(Hello { authenticate: true, ..Hello::PLAIN }));
        self.exchange(socket, &mut client);
        client.say(&Control::Proof(Proof { user: "a", password: "p", ..Proof::default() }));
        self.exchange(socket, &mut client);
        assert_eq!(client.received, [Received::Challenge, Received::Welcome]);
        if let Some(reply) = reply {
            client.subscribe(1, reply, None, SlowConsumer::Disconnect);
        }
        self.exchange(socket, &mut client);
        for name in names {
            client.publish_with_headers(&format!("t.{name}"), reply, "", body.as_bytes());
        }
        self.exchange(socket, &mut client);
        self.site.run(ATTEMPT_NANOS);
        self.exchange(socket, &mut client);
        client.payloads(1).len()
    }

    fn exchange(&mut self, socket: Socket, client: &mut SimClient) {
        self.site.write(socket, &client.take_written());
        self.site.settle();
        client.read(&self.site.read(socket));
    }

    fn send_mqtt(&mut self, attempt: Attempt<'_>) -> usize {
        let near = self.site.near;
        let world = &mut *self.site;
        let mut device = Device::connect_to(world, near, v5("").as_user("a", "p"));
        if let Some(reply) = attempt.reply {
            device.listen(world, &reply.replace('.', "/"), 0);
        }
        let qos = self.way.ends_in_session().into();
        for name in attempt.names {
            device.publish(Message { qos, ..attempt.mqtt_message(self.way, name) });
        }
        device.exchange(world);
        world.run(ATTEMPT_NANOS);
        device.exchange(world);
        device.messages.len()
    }

    fn leave_wills(&mut self, attempt: Attempt<'_>) {
        let is_stored = self.way == Way::StoredWill;
        let mut near = self.site.near;
        if is_stored {
            near = if leader_of(&self.site.info((FAR, "A"), "T")) == 1 { 2 } else { 1 };
        }
        let world = &mut *self.site;
        for name in attempt.names {
            let login = v5("").as_user("a", "p").with_will(attempt.mqtt_message(self.way, name));
            let mut device = Device::open(world, near, login);
            device.answer(world);
            if !is_stored {
                world.close(device.socket);
            }
        }
        if is_stored {
            world.kill(near);
            world.start(near, &member(near, "west", &[0, 1, 2]));
            world.run(20 * SECOND);
        }
        world.run(ATTEMPT_NANOS);
    }
}

impl Attempt<'_> {
    fn mqtt_message(&self, way: Way, name: &str) -> Message {
        let topic = match way {
            Way::Certificate => format!("spBv1.0/g/NBIRTH/{name}"),
            Way::BridgeState => format!("$SYS/broker/connection/{name}/state"),
            _ => format!("t/{name}"),
        };
        let message = Message::new(&topic, self.body, 0);
        match self.reply {
            Some(reply) => message.with(RESPONSE_TOPIC, Value::Text(&reply.replace('.', "/"))),
            None => message,
        }
    }
}
