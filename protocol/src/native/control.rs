//! Control frames as plain structs that borrow from verified FlatBuffers tables. `docs/reference/protocol.md`
//! describes each field.

use super::generated::ringbolt::control as table;
use super::header::{FrameType, Header, VERSION};
use super::notices::Notices;
use crate::command::Flags;
use crate::error::DecodeError;
use crate::limits::CONTROL_BODY_BYTES_MAX;
use flatbuffers::{FlatBufferBuilder, Follow, Verifiable, WIPOffset};

macro_rules! codes {
    ($(#[$doc:meta])* $name:ident: $number:ty { $first:ident = 0, $($variant:ident = $value:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr($number)]
        pub enum $name { $first = 0, $($variant = $value,)* }

        impl $name {
            /// Converts a wire value. An unknown value from a later version reads as the first variant.
            pub fn from_number(number: $number) -> $name {
                match number { $($value => $name::$variant,)* _ => $name::$first }
            }
        }
    };
}

codes! {
    /// What happens when a subscriber's outbox is full.
    SlowConsumer: u8 {
        Default = 0, Disconnect = 1, DropOldest = 2, DropNewest = 3, PausePublisher = 4,
    }
}
codes! {
    /// Why the server refused a frame. The connection stays open unless a CLOSE follows.
    RefusalCode: u16 {
        None = 0, InvalidSubject = 1, InvalidPattern = 2, UnknownInternedSubject = 3, PayloadTooLarge = 4,
        SubscriptionLimit = 5, InternLimit = 6, DuplicateSubscription = 7, UnknownSubscription = 8,
        NoResponders = 9, ShuttingDown = 10, UnsupportedVersion = 11, ConnectionLimit = 12, NotReady = 13,
        Internal = 14, Overloaded = 15, NotPermitted = 16, RateLimited = 17,
    }
}
codes! {
    /// Why a connection is closed.
    CloseCode: u16 {
        None = 0, Normal = 1, ShuttingDown = 2, ProtocolError = 3, SlowConsumer = 4, Stale = 5,
        HelloTimeout = 6, Limit = 7, Unauthorized = 8, Expired = 9, Revoked = 10,
        RateLimited = 11, Kicked = 12,
    }
}

macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ty,)* })*) => { $(
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct $name {
            /// Chosen by the sender of a request, and echoed in the reply.
            pub correlation_id: u64,
            $(pub $field: $type,)*
        }
    )* };
}

messages! {
    Subscribed { id: u32, }
    Unsubscribe { id: u32, deliveries_max: u64, }
    Unsubscribed { id: u32, }
    Interned { id: u32, }
    Ping {}
    Pong {}
    Renew {}
    Flow { paused: bool, }
}

/// A client's first frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello<'a> {
    pub correlation_id: u64,
    pub version_min: u8,
    pub version_max: u8,
    pub name: &'a str,
    pub library: &'a str,
    /// The client accepts DELIVER_BATCH.
    pub batches: bool,
    /// The client accepts FLOW.
    pub flow: bool,
    /// The client has credentials and wants a CHALLENGE.
    pub authenticate: bool,
}

impl Hello<'_> {
    /// A HELLO for this protocol version with no name and no options.
    pub const PLAIN: Hello<'static> = Hello {
        correlation_id: 0,
        version_min: VERSION,
        version_max: VERSION,
        name: "",
        library: "",
        batches: false,
        flow: false,
        authenticate: false,
    };
}

/// The server's request for credentials, which the client answers with a [`Proof`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Challenge<'a> {
    pub correlation_id: u64,
    pub server_id: &'a str,
    pub nonce: &'a str,
}

impl Challenge<'_> {
    /// The bytes that an nkey signs. They are not valid UTF-8, so a NATS server cannot obtain the signature
    /// by sending them as its nonce.
    pub fn message(&self) -> Vec<u8> {
        [b"ringbolt auth v1\xff", self.server_id.as_bytes(), b"\xff", self.nonce.as_bytes()].concat()
    }
}

/// A client's credentials. Unused fields are empty.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Proof<'a> {
    pub correlation_id: u64,
    pub user: &'a str,
    pub password: &'a str,
    pub token: &'a str,
    pub nkey: &'a str,
    pub jwt: &'a str,
    /// The signature of [`Challenge::message`], in base64url.
    pub signature: &'a str,
}

/// Omits the secrets, so that they stay out of logs.
impl std::fmt::Debug for Proof<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Proof").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The server's reply to a HELLO or PROOF that it accepts, with the connection's limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Welcome<'a> {
    pub correlation_id: u64,
    pub version: u8,
    pub server_id: &'a str,
    pub server_name: &'a str,
    pub server_version: &'a str,
    pub shard: u16,
    pub connection_id: u64,
    pub frame_bytes_max: u32,
    pub payload_bytes_max: u32,
    pub subject_bytes_max: u16,
    pub subscriptions_max: u32,
    pub interned_subjects_max: u32,
    pub ping_interval_millis: u32,
    /// The client's account. Empty if the server requires no authentication.
    pub account: &'a str,
    pub user: &'a str,
    /// When the client's credentials expire, or 0 if they never do.
    pub expires_unix_millis: u64,
    /// The server accepts STREAM.
    pub streams: bool,
}

/// A request to the stream engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stream<'a> {
    pub correlation_id: u64,
    /// An encoded [`super::streams::StreamRequest`]. The decoded struct would enlarge every [`Control`], so
    /// the body stays unverified until the caller reads it.
    pub body: &'a [u8],
}

/// Starts a subscription under an id that the client chooses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscribe<'a> {
    pub correlation_id: u64,
    pub id: u32,
    pub pattern: &'a str,
    pub queue_group: Option<&'a str>,
    pub slow_consumer: SlowConsumer,
}

/// Assigns a number to a subject, for both directions of this connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Intern<'a> {
    pub correlation_id: u64,
    pub id: u32,
    pub subject: &'a str,
}

/// Reports that the server did not carry out a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refusal<'a> {
    pub correlation_id: u64,
    pub code: RefusalCode,
    /// The type of the refused frame.
    pub frame_type: FrameType,
    /// The subscription or subject number concerned, the [position](super::notices::position) of a publish,
    /// or 0.
    pub id: u32,
    pub message: &'a str,
}

/// Announces that the sender is closing the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Close<'a> {
    pub correlation_id: u64,
    pub code: CloseCode,
    pub message: &'a str,
}

/// Any frame that is not a publish, a delivery or a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Control<'a> {
    Hello(Hello<'a>),
    Welcome(Welcome<'a>),
    Subscribe(Subscribe<'a>),
    Subscribed(Subscribed),
    Unsubscribe(Unsubscribe),
    Unsubscribed(Unsubscribed),
    Intern(Intern<'a>),
    Interned(Interned),
    Refusal(Refusal<'a>),
    Ping(Ping),
    Pong(Pong),
    Close(Close<'a>),
    Flow(Flow),
    Challenge(Challenge<'a>),
    Proof(Proof<'a>),
    Renew(Renew),
    Stream(Stream<'a>),
}

fn root<'a, T>(header: &Header, body: &'a [u8]) -> Result<T::Inner, DecodeError>
where
    T: Follow<'a> + Verifiable + 'a,
{
    flatbuffers::root::<T>(body).map_err(|_| DecodeError::Control { frame_type: header.frame_type as u8 })
}

/// Decodes the body of a control frame.
pub(super) fn decode<'a>(header: &Header, body: &'a [u8]) -> Result<Control<'a>, DecodeError> {
    let correlation_id = header.correlation_id;
    Ok(match header.frame_type {
        FrameType::Hello => {
            let hello = root::<table::Hello<'_>>(header, body)?;
            Control::Hello(Hello {
                correlation_id,
                version_min: hello.version_min(),
                version_max: hello.version_max(),
                name: hello.name().unwrap_or(""),
                library: hello.library().unwrap_or(""),
                batches: hello.batches(),
                flow: hello.flow(),
                authenticate: hello.authenticate(),
            })
        }
        FrameType::Welcome => Control::Welcome(decode_welcome(header, body)?),
        FrameType::Subscribe => {
            let subscribe = root::<table::Subscribe<'_>>(header, body)?;
            Control::Subscribe(Subscribe {
                correlation_id,
                id: subscribe.id(),
                pattern: subscribe.pattern(),
                queue_group: subscribe.queue_group().filter(|name| !name.is_empty()),
                slow_consumer: SlowConsumer::from_number(subscribe.slow_consumer().0),
            })
        }
        FrameType::Subscribed => {
            let id = root::<table::Subscribed<'_>>(header, body)?.id();
            Control::Subscribed(Subscribed { correlation_id, id })
        }
        FrameType::Unsubscribe => {
            let unsubscribe = root::<table::Unsubscribe<'_>>(header, body)?;
            let (id, deliveries_max) = (unsubscribe.id(), unsubscribe.deliveries_max());
            Control::Unsubscribe(Unsubscribe { correlation_id, id, deliveries_max })
        }
        FrameType::Unsubscribed => {
            let id = root::<table::Unsubscribed<'_>>(header, body)?.id();
            Control::Unsubscribed(Unsubscribed { correlation_id, id })
        }
        FrameType::Intern => {
            let intern = root::<table::Intern<'_>>(header, body)?;
            Control::Intern(Intern { correlation_id, id: intern.id(), subject: intern.subject() })
        }
        FrameType::Interned => {
            let id = root::<table::Interned<'_>>(header, body)?.id();
            Control::Interned(Interned { correlation_id, id })
        }
        FrameType::Refusal => {
            let refusal = root::<table::Refusal<'_>>(header, body)?;
            let frame_type = FrameType::from_number(refusal.frame_type())
                .ok_or(DecodeError::Control { frame_type: header.frame_type as u8 })?;
            Control::Refusal(Refusal {
                correlation_id,
                code: RefusalCode::from_number(refusal.code().0),
                frame_type,
                id: refusal.id(),
                message: refusal.message().unwrap_or(""),
            })
        }
        FrameType::Ping => {
            root::<table::Ping<'_>>(header, body)?;
            Control::Ping(Ping { correlation_id })
        }
        FrameType::Pong => {
            root::<table::Pong<'_>>(header, body)?;
            Control::Pong(Pong { correlation_id })
        }
        FrameType::Close => {
            let close = root::<table::Close<'_>>(header, body)?;
            let code = CloseCode::from_number(close.code().0);
            Control::Close(Close { correlation_id, code, message: close.message().unwrap_or("") })
        }
        FrameType::Flow => {
            let paused = root::<table::Flow<'_>>(header, body)?.paused();
            Control::Flow(Flow { correlation_id, paused })
        }
        FrameType::Challenge => {
            let challenge = root::<table::Challenge<'_>>(header, body)?;
            let (server_id, nonce) = (challenge.server_id(), challenge.nonce());
            Control::Challenge(Challenge { correlation_id, server_id, nonce })
        }
        FrameType::Proof => {
            let proof = root::<table::Proof<'_>>(header, body)?;
            let texts =
                [proof.user(), proof.password(), proof.token(), proof.nkey(), proof.jwt(), proof.signature()];
            let [user, password, token, nkey, jwt, signature] = texts.map(Option::unwrap_or_default);
            Control::Proof(Proof { correlation_id, user, password, token, nkey, jwt, signature })
        }
        FrameType::Renew => {
            root::<table::Renew<'_>>(header, body)?;
            Control::Renew(Renew { correlation_id })
        }
        FrameType::Stream => Control::Stream(Stream { correlation_id, body }),
        FrameType::Publish | FrameType::Deliver | FrameType::PublishBatch | FrameType::DeliverBatch => {
            unreachable!("messages are not control frames")
        }
    })
}

fn decode_welcome<'a>(header: &Header, body: &'a [u8]) -> Result<Welcome<'a>, DecodeError> {
    let welcome = root::<table::Welcome<'_>>(header, body)?;
    Ok(Welcome {
        correlation_id: header.correlation_id,
        version: welcome.version(),
        server_id: welcome.server_id().unwrap_or(""),
        server_name: welcome.server_name().unwrap_or(""),
        server_version: welcome.server_version().unwrap_or(""),
        shard: welcome.shard(),
        connection_id: welcome.connection_id(),
        frame_bytes_max: welcome.frame_bytes_max(),
        payload_bytes_max: welcome.payload_bytes_max(),
        subject_bytes_max: welcome.subject_bytes_max(),
        subscriptions_max: welcome.subscriptions_max(),
        interned_subjects_max: welcome.interned_subjects_max(),
        ping_interval_millis: welcome.ping_interval_millis(),
        account: welcome.account().unwrap_or(""),
        user: welcome.user().unwrap_or(""),
        expires_unix_millis: welcome.expires_unix_millis(),
        streams: welcome.streams(),
    })
}

/// Appends a whole control frame. Long strings are truncated so that the body fits its limit. Credentials are
/// never truncated: the server refuses a PROOF that is too long.
pub fn encode_control(control: &Control<'_>, out: &mut Vec<u8>) {
    encode_with_notices(control, &Notices::default(), out);
}

/// Like [`encode_control`], with the notices of a HELLO or WELCOME. Addresses that do not fit are omitted.
pub fn encode_with_notices(control: &Control<'_>, notices: &Notices<'_>, out: &mut Vec<u8>) {
    let mut builder = FlatBufferBuilder::with_capacity(256);
    let (frame_type, correlation_id) = build(control, notices, &mut builder);
    let body = if let Control::Stream(stream) = control { stream.body } else { builder.finished_data() };
    let fits = body.len() <= CONTROL_BODY_BYTES_MAX as usize;
    assert!(fits || matches!(frame_type, FrameType::Proof | FrameType::Stream), "texts were cut to fit");
    let header = Header {
        frame_type,
        flags: Flags::default(),
        body_bytes: body.len() as u32,
        timestamp_nanos: 0,
        correlation_id,
    };
    out.extend_from_slice(&header.encode());
    out.extend_from_slice(body);
}

/// Maximum length of a string in a control frame. Three of them fit in a body.
const TEXT_BYTES_MAX: usize = 1024;

/// Maximum length of the account and user names, which must fit in a WELCOME with three other strings.
const NAME_BYTES_MAX: usize = 256;

fn text(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// The maximum length of one more string, leaving space for the table itself.
fn room_for_text(builder: &FlatBufferBuilder<'_>) -> usize {
    const TABLE_BYTES_MAX: usize = 192;
    TEXT_BYTES_MAX.min(CONTROL_BODY_BYTES_MAX as usize - TABLE_BYTES_MAX - builder.unfinished_data().len())
}

/// Writes a string unless it is empty.
fn optional<'b>(text: &str, to: &mut FlatBufferBuilder<'b>) -> Option<WIPOffset<&'b str>> {
    (!text.is_empty()).then(|| to.create_string(text))
}

fn build(control: &Control<'_>, notices: &Notices<'_>, to: &mut FlatBufferBuilder<'_>) -> (FrameType, u64) {
    macro_rules! finish {
        ($frame:ident, $message:expr, $table:expr) => {{
            let table: WIPOffset<_> = $table;
            to.finish_minimal(table);
            (FrameType::$frame, $message.correlation_id)
        }};
    }
    match control {
        Control::Hello(hello) => {
            let name = Some(to.create_string(text(hello.name)));
            let library = Some(to.create_string(text(hello.library)));
            let (version_min, version_max) = (hello.version_min, hello.version_max);
            let Hello { batches, flow, authenticate, .. } = *hello;
            let arguments = table::HelloArgs {
                version_min,
                version_max,
                name,
                library,
                batches,
                flow,
                authenticate,
                notices: notices.wanted,
            };
            finish!(Hello, hello, table::Hello::create(to, &arguments))
        }
        Control::Welcome(welcome) => {
            let [account, user] = [welcome.account, welcome.user]
                .map(|name| optional(&name[..name.floor_char_boundary(NAME_BYTES_MAX)], to));
            let arguments = table::WelcomeArgs {
                version: welcome.version,
                server_id: Some(to.create_string(text(welcome.server_id))),
                server_name: Some(to.create_string(text(welcome.server_name))),
                server_version: Some(to.create_string(text(welcome.server_version))),
                shard: welcome.shard,
                connection_id: welcome.connection_id,
                frame_bytes_max: welcome.frame_bytes_max,
                payload_bytes_max: welcome.payload_bytes_max,
                subject_bytes_max: welcome.subject_bytes_max,
                subscriptions_max: welcome.subscriptions_max,
                interned_subjects_max: welcome.interned_subjects_max,
                ping_interval_millis: welcome.ping_interval_millis,
                account,
                user,
                expires_unix_millis: welcome.expires_unix_millis,
                streams: welcome.streams,
                lame_duck: notices.lame_duck,
                connect_urls: optional(notices.urls_within(room_for_text(to)), to),
            };
            finish!(Welcome, welcome, table::Welcome::create(to, &arguments))
        }
        Control::Subscribe(subscribe) => {
            let arguments = table::SubscribeArgs {
                id: subscribe.id,
                pattern: Some(to.create_string(text(subscribe.pattern))),
                queue_group: subscribe.queue_group.map(|name| to.create_string(text(name))),
                slow_consumer: table::SlowConsumer(subscribe.slow_consumer as u8),
            };
            finish!(Subscribe, subscribe, table::Subscribe::create(to, &arguments))
        }
        Control::Subscribed(it) => {
            finish!(Subscribed, it, table::Subscribed::create(to, &table::SubscribedArgs { id: it.id }))
        }
        Control::Unsubscribe(it) => {
            let arguments = table::UnsubscribeArgs { id: it.id, deliveries_max: it.deliveries_max };
            finish!(Unsubscribe, it, table::Unsubscribe::create(to, &arguments))
        }
        Control::Unsubscribed(it) => {
            let arguments = table::UnsubscribedArgs { id: it.id };
            finish!(Unsubscribed, it, table::Unsubscribed::create(to, &arguments))
        }
        Control::Intern(it) => {
            let subject = Some(to.create_string(text(it.subject)));
            finish!(Intern, it, table::Intern::create(to, &table::InternArgs { id: it.id, subject }))
        }
        Control::Interned(it) => {
            finish!(Interned, it, table::Interned::create(to, &table::InternedArgs { id: it.id }))
        }
        Control::Refusal(it) => {
            let arguments = table::RefusalArgs {
                code: table::RefusalCode(it.code as u16),
                frame_type: it.frame_type as u8,
                id: it.id,
                message: Some(to.create_string(text(it.message))),
            };
            finish!(Refusal, it, table::Refusal::create(to, &arguments))
        }
        Control::Stream(it) => (FrameType::Stream, it.correlation_id),
        Control::Ping(it) => finish!(Ping, it, table::Ping::create(to, &table::PingArgs {})),
        Control::Pong(it) => finish!(Pong, it, table::Pong::create(to, &table::PongArgs {})),
        Control::Renew(it) => finish!(Renew, it, table::Renew::create(to, &table::RenewArgs {})),
        Control::Challenge(it) => {
            let [server_id, nonce] = [it.server_id, it.nonce].map(|said| Some(to.create_string(text(said))));
            finish!(Challenge, it, table::Challenge::create(to, &table::ChallengeArgs { server_id, nonce }))
        }
        Control::Proof(it) => {
            let texts = [it.user, it.password, it.token, it.nkey, it.jwt, it.signature];
            let [user, password, token, nkey, jwt, signature] = texts.map(|said| optional(said, to));
            let arguments = table::ProofArgs { user, password, token, nkey, jwt, signature };
            finish!(Proof, it, table::Proof::create(to, &arguments))
        }
        Control::Flow(it) => {
            finish!(Flow, it, table::Flow::create(to, &table::FlowArgs { paused: it.paused }))
        }
        Control::Close(it) => {
            let message = Some(to.create_string(text(it.message)));
            let code = table::CloseCode(it.code as u16);
            finish!(Close, it, table::Close::create(to, &table::CloseArgs { code, message }))
        }
    }
}
