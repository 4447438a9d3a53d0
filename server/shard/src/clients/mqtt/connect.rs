//! From CONNECT to CONNACK: the login, and the lookup of its session.

use super::client::{ALIASES_MAX, Login, MqttClient, Phase, Will};
use super::record::session_key;
use crate::auth::{Access, ClientInfo, ConnectionType, Credential, Delegation};
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::StoreRequest;
use crate::clients::authentication::{AuthRequest, AuthResult};
use crate::delivery::mqtt_output::MqttOutput;
use crate::delivery::mqtt_resends::Resends;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::decode::{self, Connect, Publish};
use ringbolt_protocol::mqtt::properties::{self as property, Value};
use ringbolt_protocol::mqtt::topic::subject_of;
use ringbolt_protocol::mqtt::{PACKET_BYTES_MAX, Qos, Reason, Version, Violation, encode};
use ringbolt_protocol::nats::connect::Credentials;

const CLIENT_ID_BYTES_MAX: usize = 1024;
/// The part of the payload limit that the server's headers may take.
const HEADERS_BYTES: usize = 128;

const UNCHECKED_CERTIFICATE: &str = "MQTT over WebSocket needs a client certificate: give the WebSocket \
                                     listener the verification settings of the MQTT listener";

pub(super) const NO_RETAIN: Violation = Violation::new(
    Reason::RETAIN_NOT_SUPPORTED,
    "retained messages need streams: set streams_directory, and enable them for the account",
);
const NO_SESSIONS: Violation = Violation::new(
    Reason::IMPLEMENTATION_SPECIFIC,
    "persistent sessions need streams: set streams_directory, and enable them for the account",
);
/// Nobody would get the answer, or repeat the request after a passing failure.
const TASK_AS_WILL: Violation = Violation::new(
    Reason::NOT_AUTHORIZED,
    "a will cannot be a task request: give it a topic outside $TASKAPI",
);
pub(super) const ANSWER_TOO_LARGE: Violation =
    Violation::new(Reason::TOO_LARGE, "the answer to a packet exceeds the client's Maximum Packet Size");
pub(super) const NO_QOS2: Violation =
    Violation::new(Reason::QOS_NOT_SUPPORTED, "messages with QoS 2 are turned off by mqtt_qos2");

impl MqttClient {
    pub(super) fn connect(
        &mut self,
        body: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        self.version = decode::version(body)?;
        let connect = decode::connect(body)?;
        self.read_connect(&connect)?;
        let credentials = credentials_of(&connect, self.sender.connection_type(), bus.accounts.access());
        self.claimed_user = credentials.name()[..credentials.name().floor_char_boundary(256)].into();
        let program = &|| ClientInfo {
            name: self.client_id.to_string(),
            lang: "mqtt".to_owned(),
            version: self.version.name().to_owned(),
            protocol: 0,
        };
        let request = AuthRequest { credentials: &credentials, challenge: b"", program };
        let is_websocket = self.sender.connection_type() == ConnectionType::MQTT_WEBSOCKET;
        let auth_result = match connect.password.map(str::from_utf8) {
            _ if is_websocket && bus.accounts.access().refuses_mqtt_websocket => {
                self.report(|| UNCHECKED_CERTIFICATE.to_owned(), bus, turn);
                Some(Err(UNCHECKED_CERTIFICATE.into()))
            }
            // A password is binary, so two different ones could have the same text.
            Some(Err(_)) if bus.accounts.access().required(self.sender.connection_type()) => {
                Some(Err("the password is not UTF-8".into()))
            }
            _ => self.sender.authenticate(&request, bus, turn),
        };
        match auth_result {
            Some(auth_result) => self.finish_connect(auth_result, bus, turn),
            None => self.sender.await_auth_result(bus, turn),
        }
        Ok(())
    }

    fn read_connect(&mut self, connect: &Connect<'_>) -> Result<(), Violation> {
        let Connect { clean_start, client_id, properties, .. } = *connect;
        let is_old = self.version != Version::V5;
        // A refusal obeys the Maximum Packet Size too.
        self.login = Some(Box::new(Login {
            receive_max: properties.number(property::RECEIVE_MAXIMUM).map_or(u16::MAX, |most| most as u16),
            packet_bytes_max: properties
                .number(property::MAXIMUM_PACKET_SIZE)
                .map_or(PACKET_BYTES_MAX, |most| PACKET_BYTES_MAX.min(most as usize)),
            expiry_seconds: if is_old && !clean_start {
                u32::MAX
            } else {
                properties.number(property::SESSION_EXPIRY).unwrap_or(0)
            },
            is_id_assigned: client_id.is_empty(),
            has_claimed: false,
            has_session: false,
            conflicts: 0,
            awaited_shares: 0,
        }));
        Violation::new(Reason::BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported")
            .when(properties.get(property::AUTHENTICATION_METHOD).is_some())?;
        Violation::new(Reason::INVALID_CLIENT_ID, "a persistent session needs a client id")
            .when(is_old && client_id.is_empty() && !clean_start)?;
        Violation::new(Reason::INVALID_CLIENT_ID, "MQTT 3.1 needs a client id")
            .when(self.version == Version::V3_1 && client_id.is_empty())?;
        Violation::new(Reason::INVALID_CLIENT_ID, "the client id exceeds 1024 bytes")
            .when(client_id.len() > CLIENT_ID_BYTES_MAX)?;
        if let Some(Publish { qos, retain, topic, properties, payload, .. }) = connect.will {
            for topic in
                [topic].into_iter().chain(properties.text(property::RESPONSE_TOPIC).map(str::as_bytes))
            {
                subject_of(topic, &mut String::new())?;
            }
            let delay_seconds = properties.number(property::WILL_DELAY).unwrap_or(0);
            let (topic, properties, payload) = (topic.to_vec(), properties.0.to_vec(), payload.to_vec());
            self.will =
                Some(Box::new(Will { qos, retain, topic, properties, payload, delay_seconds, due: None }));
        }
        self.client_id = match client_id {
            "" => format!("auto-{:016x}-{}", self.nonce, self.sender.number).into(),
            _ => client_id.into(),
        };
        (self.keep_alive_seconds, self.starts_clean) = (connect.keep_alive_seconds, clean_start);
        self.is_bridge = connect.is_bridge;
        Ok(())
    }

    /// Continues a CONNECT once the auth result is known.
    pub fn finish_connect(&mut self, auth_result: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let Err(reason) = self.sender.finish_auth(auth_result, bus, turn) {
            return self.close(reason, bus, turn);
        }
        self.claimed_user = Box::default();
        match self.begin_session(bus, turn) {
            Ok(()) => self.advance(bus, turn),
            Err(violation) => self.refuse(violation, bus, turn),
        }
    }

    fn begin_session(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Result<(), Violation> {
        bus.presume_mqtt_stores(self.sender.account, turn);
        let (id, account, limits) = (self.sender.id, self.sender.account, &bus.limits().mqtt);
        let login = self.login.as_deref().expect("the CONNECT was read");
        let may_store = bus.mqtt_stores().may_store(account);
        NO_SESSIONS.when(login.expiry_seconds > 0 && !may_store)?;
        if let Some(will) = &self.will {
            TASK_AS_WILL.when(will.is_task_request())?;
            NO_RETAIN.when(will.retain && !bus.mqtt_stores().accepts_retained(account))?;
            NO_QOS2.when(will.qos == Qos::ExactlyOnce && !limits.publishes_qos2)?;
            Violation::new(Reason::TOO_LARGE, "the will exceeds payload_bytes_max")
                .when(will.payload.len() > self.payload_bytes_max(bus))?;
        }
        Violation::new(Reason::UNAVAILABLE, "the server is shutting down").when(bus.draining)?;
        self.store_id = bus.mqtt_stores().id(account);
        let window = login.receive_max.min(limits.in_flight_max).into();
        let mut output = MqttOutput::new(self.version, login.packet_bytes_max, window, self.store_id);
        output.resends = Resends::new(self.version, bus.limits(), turn.now);
        if let Some(receiver) = bus.sinks.delivery.receivers.get_mut(id) {
            receiver.mqtt = Some(Box::new(output));
        }
        let may_exist = !login.is_id_assigned;
        let needs_record = login.expiry_seconds > 0 || may_exist && bus.mqtt_stores().may_exist(account);
        // With logins, the record may show that the client id is another user's.
        if !(needs_record && may_exist && bus.accounts.access().has_logins()) {
            self.claim_client_id(bus, turn);
        }
        self.phase = Phase::Claiming;
        if needs_record {
            self.subscriber = self.describe_subscriber(bus, turn);
            self.read_record(bus);
        }
        Ok(())
    }

    /// Closes any other connection with the client id, and takes over its will's slot. Does that only once.
    pub(super) fn claim_client_id(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(login) = self.login.as_deref_mut().filter(|login| !login.has_claimed) else { return };
        login.has_claimed = true;
        let may_exist = !login.is_id_assigned;
        self.claim_token = bus.mqtt.next_claim_token(bus.identity.unix_epoch_nanos, bus.sinks.own, turn);
        self.claimed_at = turn.now;
        if may_exist {
            self.claim_everywhere(bus, turn);
        }
        bus.mqtt.own_client_id(self.sender.id, self.sender.account, &self.client_id);
        self.open_will_slot(may_exist, bus);
    }

    pub(super) fn read_record(&mut self, bus: &mut Bus) {
        (self.phase, self.session) = (Phase::Reading, None);
        self.ask(StoreRequest::ReadRecord(session_key(&self.client_id)), bus);
    }

    /// Sends the CONNACK once the client id and the session belong to this connection.
    pub(super) fn greet(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_claimed = self.session.as_ref().is_none_or(|session| session.is_claimed());
        if self.phase != Phase::Claiming
            || self.awaits_answers_until().is_some()
            || self.awaits_will_slot(bus, turn.now)
            || !is_claimed
            || !self.is_stored()
            || !self.sender.may_stay(bus)
        {
            return;
        }
        let login = self.login.take().expect("the CONNECT is not answered yet");
        let (mut properties, limits) = (Vec::new(), &bus.limits().mqtt);
        let mut put = |id, value| property::put(id, value, &mut properties);
        if login.is_id_assigned {
            put(property::ASSIGNED_CLIENT_ID, Value::Text(&self.client_id));
        }
        let expiry_seconds = self.session.as_ref().map_or(0, |session| session.record.expiry_seconds);
        if expiry_seconds != login.expiry_seconds {
            put(property::SESSION_EXPIRY, Value::Long(expiry_seconds));
        }
        if !limits.publishes_qos2 {
            put(property::MAXIMUM_QOS, Value::Flag(1));
        }
        if !bus.mqtt_stores().accepts_retained(self.sender.account) {
            put(property::RETAIN_AVAILABLE, Value::Flag(0));
        }
        let Some(connack) = self.encode_connack(&login, &properties, bus) else {
            return self.refuse(ANSWER_TOO_LARGE, bus, turn);
        };
        // The session may fail to fit the limits, so it is restored before the client is told of it.
        if let Err(violation) = self.restore_subscriptions(bus, turn) {
            return self.refuse(violation, bus, turn);
        }
        bus.sinks.delivery.send_reply(self.sender.id, &connack, turn);
        self.phase = Phase::Online;
        self.repeat_releases(bus, turn);
    }

    /// Adds the server's limits to the `required` properties if they fit the client's Maximum Packet Size.
    /// Returns `None` if the packet is too large even without them.
    fn encode_connack(&self, login: &Login, required: &[u8], bus: &Bus) -> Option<Vec<u8>> {
        let mut all = Vec::new();
        let mut put = |id, value| property::put(id, value, &mut all);
        let bytes_max = self.payload_bytes_max(bus);
        put(
            property::MAXIMUM_PACKET_SIZE,
            Value::Long((bytes_max - HEADERS_BYTES.min(bytes_max / 2)).max(1) as u32),
        );
        put(property::TOPIC_ALIAS_MAXIMUM, Value::Short(ALIASES_MAX));
        all.extend_from_slice(required);
        [&all, required].into_iter().find_map(|properties| {
            let mut packet = Vec::new();
            encode::connack(self.version, login.has_session, Reason::SUCCESS, properties, &mut packet);
            (packet.len() <= login.packet_bytes_max).then_some(packet)
        })
    }
}

/// The password is a token or a JWT, unless the user name is that of a configured user.
fn credentials_of(connect: &Connect<'_>, how: ConnectionType, access: &Access) -> Credentials {
    let user = connect.user.unwrap_or_default().to_owned();
    let secret = String::from_utf8_lossy(connect.password.unwrap_or_default()).into_owned();
    let has_user = |is_it: &dyn Fn(&Credential, &str) -> bool| {
        access.users().iter().any(|own| own.ways.has(how) && is_it(&own.credential, &own.name))
    };
    let is_token = || match access.delegation {
        Delegation::Oidc => true,
        Delegation::Callout { .. } => user.is_empty(),
        _ => has_user(&|credential, _| matches!(credential, Credential::Token(_))),
    };
    let is_listed =
        || has_user(&|credential, name| matches!(credential, Credential::Password(_)) && name == user);
    if access.delegation == Delegation::Operator && secret.starts_with("eyJ") {
        Credentials { user, jwt: secret, ..Credentials::default() }
    } else if is_token() && !is_listed() {
        Credentials { user, auth_token: secret, ..Credentials::default() }
    } else {
        Credentials { user, pass: secret, ..Credentials::default() }
    }
}
