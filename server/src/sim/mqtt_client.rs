//! An MQTT client without I/O, for tests. It keeps its side of a session as the standard requires.

use ringbolt_protocol::mqtt::decode::frame;
use ringbolt_protocol::mqtt::encode::{self, with_length};
use ringbolt_protocol::mqtt::properties::{self, Value};
use ringbolt_protocol::mqtt::{AckKind, Reason, Version};
use std::collections::{BTreeSet, VecDeque};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Message {
    pub topic: String,
    pub payload: String,
    pub qos: u8,
    pub retain: bool,
    pub is_duplicate: bool,
    pub id: u16,
    pub properties: Vec<u8>,
}

impl Message {
    pub fn new(topic: &str, payload: &str, qos: u8) -> Message {
        Message { topic: topic.to_owned(), payload: payload.to_owned(), qos, ..Message::default() }
    }

    pub fn retained(self) -> Message {
        Message { retain: true, ..self }
    }

    pub fn with(mut self, id: u8, value: Value<'_>) -> Message {
        properties::put(id, value, &mut self.properties);
        self
    }
}

#[derive(Clone, Debug)]
pub struct Login {
    pub version: Version,
    pub client_id: String,
    pub is_bridge: bool,
    pub clean_start: bool,
    pub keep_alive_seconds: u16,
    pub user: Option<String>,
    pub password: Option<String>,
    pub will: Option<Message>,
    pub properties: Vec<u8>,
}

impl Login {
    /// A session that ends with its connection.
    pub fn new(version: Version, client_id: &str) -> Login {
        Login {
            version,
            client_id: client_id.to_owned(),
            is_bridge: false,
            clean_start: true,
            keep_alive_seconds: 0,
            user: None,
            password: None,
            will: None,
            properties: Vec::new(),
        }
    }

    /// Resumes the session, and keeps it for this long. Version 3.1.1 keeps it without limit.
    pub fn persistent(self, seconds: u32) -> Login {
        Login { clean_start: false, ..self }.with(properties::SESSION_EXPIRY, Value::Long(seconds))
    }

    pub fn as_user(self, user: &str, password: &str) -> Login {
        Login { user: Some(user.to_owned()), password: Some(password.to_owned()), ..self }
    }

    pub fn with_will(self, will: Message) -> Login {
        Login { will: Some(will), ..self }
    }

    pub fn with(mut self, id: u8, value: Value<'_>) -> Login {
        properties::put(id, value, &mut self.properties);
        self
    }

    /// The CONNECT packet.
    pub fn packet(&self) -> Vec<u8> {
        let mut flags = u8::from(self.clean_start) << 1;
        let mut rest = [with_length(self.version, &self.properties), field(&self.client_id)].concat();
        if let Some(will) = &self.will {
            flags |= 4 | will.qos << 3 | u8::from(will.retain) << 5;
            rest.extend(
                [with_length(self.version, &will.properties), field(&will.topic), field(&will.payload)]
                    .concat(),
            );
        }
        for (flag, text) in [(0x80, &self.user), (0x40, &self.password)] {
            if let Some(text) = text {
                flags |= flag;
                rest.extend(field(text));
            }
        }
        let (name, level) = match self.version {
            Version::V3_1 => ("MQIsdp", 3),
            Version::V3_1_1 => ("MQTT", 4),
            Version::V5 => ("MQTT", 5),
        };
        let level = level | u8::from(self.is_bridge) << 7;
        packet(0x10, &[&field(name), &[level, flags], &self.keep_alive_seconds.to_be_bytes(), &rest])
    }
}

/// A packet from the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard {
    ConnAck { has_session: bool, reason: u8, properties: Vec<u8> },
    Publish(Message),
    Ack(AckKind, u16, u8),
    SubAck(Vec<u8>),
    UnsubAck(Vec<u8>),
    Pong,
    Disconnect(u8),
}

#[derive(Debug)]
pub struct MqttClient {
    pub login: Login,
    /// The packets to send, and those that have arrived and are not handled yet.
    pub written: VecDeque<Vec<u8>>,
    pub heard: VecDeque<Heard>,
    /// What the application has got.
    pub messages: Vec<Message>,
    partial: Vec<u8>,
    last_id: u16,
    /// Own messages in flight, and whether each is released.
    unfinished: Vec<(Message, bool)>,
    /// The ids of QoS 2 deliveries that await their PUBREL.
    received: BTreeSet<u16>,
}

impl MqttClient {
    pub fn new(login: Login) -> MqttClient {
        MqttClient {
            written: [login.packet()].into(),
            login,
            heard: VecDeque::new(),
            messages: Vec::new(),
            partial: Vec::new(),
            last_id: 0,
            unfinished: Vec::new(),
            received: BTreeSet::new(),
        }
    }

    /// Starts over on a new connection.
    pub fn reconnect(&mut self) {
        (self.written, self.heard, self.partial) =
            ([self.login.packet()].into(), VecDeque::new(), Vec::new());
    }

    /// The client's messages that are not acknowledged yet.
    pub fn in_flight(&self) -> usize {
        self.unfinished.len()
    }

    pub fn publish(&mut self, mut message: Message) {
        if message.qos > 0 {
            message.id = self.next_id();
            self.unfinished.push((message.clone(), false));
        }
        self.write_publish(&message);
    }

    /// `options` is the byte of the standard, with the QoS in its low bits.
    pub fn subscribe(&mut self, filter: &str, options: u8, properties: &[u8]) {
        let (id, properties) = (self.next_id().to_be_bytes(), with_length(self.login.version, properties));
        self.written.push_back(packet(0x82, &[&id, &properties, &field(filter), &[options]]));
    }

    pub fn unsubscribe(&mut self, filter: &str) {
        let (id, properties) = (self.next_id().to_be_bytes(), with_length(self.login.version, &[]));
        self.written.push_back(packet(0xa2, &[&id, &properties, &field(filter)]));
    }

    pub fn ping(&mut self) {
        self.written.push_back(vec![0xc0, 0]);
    }

    pub fn disconnect(&mut self) {
        self.written.push_back(vec![0xe0, 0]);
    }

    pub fn take_written(&mut self) -> Vec<u8> {
        self.written.drain(..).flatten().collect()
    }

    pub fn read(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let mut rest = &self.partial[..];
        while let Some(frame) = frame(rest).expect("a valid length").filter(|frame| frame.end <= rest.len()) {
            self.heard.push_back(decode(rest[0], &rest[frame.body..frame.end], self.login.version));
            rest = &rest[frame.end..];
        }
        self.partial = rest.to_vec();
    }

    /// Takes the next packet, and answers it.
    pub fn handle_next(&mut self) -> Option<Heard> {
        let heard = self.heard.pop_front()?;
        match heard {
            Heard::ConnAck { has_session, reason: 0, .. } => self.resume(has_session),
            Heard::Publish(ref message) => {
                if message.qos < 2 || self.received.insert(message.id) {
                    self.messages.push(message.clone());
                }
                if message.qos > 0 {
                    self.write_ack(
                        if message.qos == 1 { AckKind::PubAck } else { AckKind::PubRec },
                        message.id,
                    );
                }
            }
            Heard::Ack(AckKind::PubRel, id, _) => {
                self.received.remove(&id);
                self.write_ack(AckKind::PubComp, id);
            }
            Heard::Ack(AckKind::PubRec, id, ..0x80) => {
                self.unfinished.iter_mut().filter(|(own, _)| own.id == id).for_each(|own| own.1 = true);
                self.write_ack(AckKind::PubRel, id);
            }
            Heard::Ack(_, id, _) => self.unfinished.retain(|(own, _)| own.id != id),
            _ => {}
        }
        Some(heard)
    }

    fn resume(&mut self, has_session: bool) {
        if !has_session {
            self.received.clear();
        }
        for (message, is_released) in self.unfinished.clone() {
            match is_released {
                true => self.write_ack(AckKind::PubRel, message.id),
                false => self.write_publish(&Message { is_duplicate: true, ..message }),
            }
        }
    }

    fn next_id(&mut self) -> u16 {
        self.last_id = self.last_id.wrapping_add(1).max(1);
        self.last_id
    }

    fn write_publish(&mut self, message: &Message) {
        let first = 0x30 | u8::from(message.is_duplicate) << 3 | message.qos << 1 | u8::from(message.retain);
        let id = &message.id.to_be_bytes()[..if message.qos > 0 { 2 } else { 0 }];
        let properties = with_length(self.login.version, &message.properties);
        self.written
            .push_back(packet(first, &[&field(&message.topic), id, &properties, message.payload.as_bytes()]));
    }

    fn write_ack(&mut self, kind: AckKind, id: u16) {
        let mut out = Vec::new();
        encode::ack(self.login.version, kind, id, Reason::SUCCESS, &mut out);
        self.written.push_back(out);
    }
}

fn packet(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    encode::packet(first, parts, &mut out);
    out
}

fn field(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn decode(first: u8, mut body: &[u8], version: Version) -> Heard {
    let short = |body: &mut &[u8]| {
        u16::from_be_bytes(body.split_off(..2).expect("two bytes").try_into().expect("two"))
    };
    let properties = |body: &mut &[u8]| {
        if version != Version::V5 || body.is_empty() {
            return Vec::new();
        }
        // Properties have the length prefix of a packet.
        let frame = frame(&[&[0x30], *body].concat()).ok().flatten().expect("a length");
        body.split_off(..frame.end - 1).expect("the properties")[frame.body - 1..].to_vec()
    };
    let (body, text) = (&mut body, |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned());
    match first {
        0x20 => {
            let [flags, reason] = short(body).to_be_bytes();
            Heard::ConnAck { has_session: flags == 1, reason, properties: properties(body) }
        }
        0x30..0x40 => {
            let (qos, length) = (first >> 1 & 3, usize::from(short(body)));
            let topic = text(body.split_off(..length).expect("the topic"));
            let (id, properties) = (if qos > 0 { short(body) } else { 0 }, properties(body));
            let (retain, is_duplicate) = (first & 1 > 0, first & 8 > 0);
            Heard::Publish(Message { topic, payload: text(body), qos, retain, is_duplicate, id, properties })
        }
        0x90 | 0xb0 => {
            short(body);
            properties(body);
            if first == 0x90 { Heard::SubAck(body.to_vec()) } else { Heard::UnsubAck(body.to_vec()) }
        }
        0xd0 => Heard::Pong,
        0xe0 => Heard::Disconnect(body.first().copied().unwrap_or(0)),
        _ => {
            let kinds = [AckKind::PubAck, AckKind::PubRec, AckKind::PubRel, AckKind::PubComp];
            let kind =
                kinds.into_iter().find(|&kind| kind as u8 == first).expect("a packet that a server sends");
            Heard::Ack(kind, short(body), body.first().copied().unwrap_or(0))
        }
    }
}
