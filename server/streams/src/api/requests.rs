//! The bodies of API requests, and the validation that does not depend on the stream's state.

use super::backup::FINISH_KIND;
use super::consumer_control::Control;
use super::restore::{self, ABORT_KIND, BEGIN_KIND, RESUME_KIND};
use super::subjects::{Verb, first};
use crate::base::codes;
use crate::base::error::{
    BAD_REQUEST, Error, NOT_CLUSTERED, REPLICAS_NEED_CLUSTER, Result, STREAM_NAME_MISMATCH, refuse,
};
use crate::base::json::{self, parse, parse_optional};
use crate::base::time::Time;
use crate::config::consumer::ConsumerConfig;
use crate::config::native::NativeBody;
use crate::config::stream::{Placement, SEQUENCE_MAX, StreamConfig};
use crate::config::traits::Traits;
use crate::context::reply::{Destination, Reply};
use crate::context::turn::{Common, Turn};
use crate::machine::command::Purge;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub const NAMES_PER_PAGE: usize = 1024;
pub const INFOS_PER_PAGE: usize = 256;
/// A page with this many bytes of configurations ends early and reports a lower `limit`.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// An API request that has a JSON response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    pub account: String,
    pub reply: Reply,
    pub verb: Verb,
    /// The type of the response, such as `stream_info`.
    pub kind: String,
    pub stream: String,
    /// The tokens that follow the stream's name in the subject.
    pub rest: String,
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
}

/// The body of a request for a list or for names.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Page {
    pub offset: i64,
    pub subject: String,
}

/// The body of `STREAM.INFO`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Details {
    pub offset: i64,
    pub deleted_details: bool,
    pub subjects_filter: String,
}

/// The body of `STREAM.MSG.DELETE`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Removal {
    pub seq: u64,
    pub no_erase: bool,
}

/// The body of `STREAM.SNAPSHOT`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    pub deliver_subject: String,
    pub no_consumers: bool,
    pub chunk_size: i64,
    pub window_size: i64,
    pub jsck: bool,
}

/// The body of `STREAM.MSG.GET` and `DIRECT.GET`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Get {
    pub seq: u64,
    pub last_by_subj: String,
    pub next_by_subj: String,
    pub start_time: Option<Time>,
    pub batch: i64,
    pub max_bytes: i64,
    pub multi_last: Vec<String>,
    pub up_to_seq: u64,
    pub up_to_time: Option<Time>,
    pub no_hdr: bool,
}

/// Whether a [`Define`] may create a consumer, update one, or do either.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    #[default]
    #[serde(rename = "")]
    Either,
    Create,
    Update,
}

/// The body of `CONSUMER.CREATE`, which creates or updates a consumer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Define {
    stream_name: String,
    pub config: ConsumerConfig,
    pub action: Action,
    pub pedantic: bool,
    #[serde(rename = "nats-stream-identity")]
    pub identity: String,
}

/// The body of a `LEADER.STEPDOWN` request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StepDown {
    pub placement: Placement,
}

/// A parsed [`Call`].
#[derive(Debug)]
pub enum Request {
    Create(Box<StreamConfig>),
    Update(Box<StreamConfig>),
    Delete,
    Info(Details),
    Purge(Purge),
    Get(Get),
    /// Deletes a message.
    Remove(Removal),
    Snapshot(Snapshot),
    /// Creates or updates a consumer.
    Define(Box<Define>),
    Consumers(Page),
    StepDown(StepDown),
    Control(Control),
    ConsumerInfo,
    /// Deletes a consumer.
    Dismiss,
}

impl Page {
    /// Selects this page from `all`. Returns the response's paging members and the page's items. `bytes`
    /// returns the size of an item's configuration.
    pub fn of<T>(
        &self,
        all: impl ExactSizeIterator<Item = T>,
        limit: usize,
        bytes: impl Fn(&T) -> usize,
    ) -> (Value, Vec<T>) {
        let total = all.len();
        let mut page_bytes = 0;
        let offset = (self.offset.max(0) as usize).min(total);
        let fits = |item: &T| {
            let fits = page_bytes < PAGE_BYTES_MAX;
            page_bytes += bytes(item);
            fits
        };
        let items: Vec<T> = all.skip(offset).take(limit).take_while(fits).collect();
        // Clients ask for the next page at `offset + limit`.
        let limit = if offset + items.len() < total { items.len() } else { limit };
        (json!({ "total": total, "offset": offset, "limit": limit }), items)
    }
}

impl Get {
    /// Whether the request selects messages by sequence, time or subject.
    pub fn selects(&self) -> bool {
        self.seq > 0
            || self.start_time.is_some()
            || self.last_by_subj.len() + self.next_by_subj.len() + self.multi_last.len() > 0
    }

    /// Whether the request selects messages and has no options that exclude each other.
    pub fn is_sound(&self) -> bool {
        let by_sequence = self.seq > 0;
        let by_time = self.start_time.is_some();
        let by_last = !self.last_by_subj.is_empty();
        let by_next = !self.next_by_subj.is_empty();
        let by_many = !self.multi_last.is_empty();
        let has_two_starts = by_sequence && by_time;
        let has_two_ends = self.up_to_seq > 0 && self.up_to_time.is_some();
        let combines_last = by_last && (by_sequence || by_time || by_next || by_many || self.batch > 0);
        let contradicts = has_two_starts || has_two_ends || combines_last || by_next && by_many;
        self.selects() && !contradicts
    }
}

impl Call {
    pub fn answer(&self, result: Result<Value>, turn: &mut Turn<'_>) {
        self.answer_with(result, "", "", turn);
    }

    /// See [`Turn::answer_with`].
    pub fn answer_with(&self, result: Result<Value>, after: &str, inserted: &str, turn: &mut Turn<'_>) {
        let (kind, result) = restore::response(&self.kind, result);
        turn.answer_with(self.address(), kind, result, after, inserted);
    }

    /// Counts the call, and returns the response without sending it.
    pub fn count_and_build_response(&self, result: Result<Value>, turn: &mut Turn<'_>) -> Value {
        let (kind, result) = restore::response(&self.kind, result);
        turn.count_and_build_response(self.address(), kind, result)
    }

    pub fn address(&self) -> Destination<'_> {
        self.reply.within(&self.account)
    }

    /// Estimates the memory that the call takes while it is queued.
    pub fn bytes(&self) -> usize {
        4 * size_of::<Call>()
            + self.reply.subject.len()
            + self.stream.len()
            + self.rest.len()
            + self.payload.len()
    }

    /// Publishes the advisory for a create, an update or a delete.
    pub fn advise_change(&self, turn: &mut Turn<'_>) {
        let (event, action) = match self.verb {
            _ if self.kind.starts_with(ABORT_KIND) || self.kind == RESUME_KIND => return,
            _ if self.kind == BEGIN_KIND => {
                let fields = || json!({ "stream": self.stream, "client": { "acc": self.account } });
                let subject = format_args!("STREAM.RESTORE_CREATE.{}", self.stream);
                return turn.advise(&self.account, subject, "restore_create", fields);
            }
            _ if self.kind == FINISH_KIND && !self.rest.is_empty() => ("CREATED", "create"),
            Verb::Create => ("CREATED", "create"),
            Verb::Update => ("UPDATED", "modify"),
            _ => ("DELETED", "delete"),
        };
        let fields = || json!({ "stream": self.stream, "action": action });
        turn.advise(&self.account, format_args!("STREAM.{event}.{}", self.stream), "stream_action", fields);
    }

    /// Parses and validates the payload.
    pub fn read(&self, common: &Common) -> Result<Request> {
        let strict = common.settings.strict;
        let is_clustered = common.network.is_enabled;
        let text = &self.payload;
        let is_empty = json::is_empty(text);
        let has_no_body = matches!(self.verb, Verb::Delete | Verb::ConsumerInfo)
            || self.verb == Verb::Dismiss && !Traits::of(&self.stream).has_sessions;
        refuse! { has_no_body && !is_empty => 10038, "expected an empty request payload"; }
        BAD_REQUEST.when(is_empty && matches!(self.verb, Verb::Get | Verb::Remove | Verb::Snapshot))?;
        Ok(match self.verb {
            Verb::Create => Request::Create(parse(text, strict)?),
            Verb::Update => Request::Update(parse(text, strict)?),
            Verb::Delete => Request::Delete,
            Verb::Info => Request::Info(parse_optional(text, strict)?),
            Verb::Purge => {
                let purge: Purge = parse_optional(text, strict)?;
                BAD_REQUEST.when(purge.seq > 0 && purge.keep > 0 || purge.seq >= SEQUENCE_MAX)?;
                Request::Purge(purge)
            }
            Verb::Get => {
                let get: Get = parse(text, strict)?;
                let is_batch = get.batch > 0 || get.max_bytes > 0 || !get.multi_last.is_empty();
                BAD_REQUEST.when(!get.is_sound() || is_batch)?;
                Request::Get(get)
            }
            Verb::Remove => Request::Remove(parse(text, strict)?),
            Verb::Snapshot => Request::Snapshot(parse(text, strict)?),
            Verb::Define | Verb::DefineDurable => {
                let define = self.match_subject(match NativeBody::read(text) {
                    Some(body) => Box::new(Define {
                        stream_name: body.0.stream.to_owned(),
                        config: body.consumer(),
                        ..Define::default()
                    }),
                    None => parse(text, strict)?,
                })?;
                REPLICAS_NEED_CLUSTER.when(define.config.num_replicas > 1 && !is_clustered)?;
                Request::Define(define)
            }
            Verb::ConsumerNames | Verb::ConsumerList => Request::Consumers(parse_optional(text, strict)?),
            Verb::Pause | Verb::Unpin | Verb::Reset => {
                Request::Control(Control::read(self.verb, text, strict)?)
            }
            Verb::ConsumerInfo => Request::ConsumerInfo,
            Verb::Dismiss => Request::Dismiss,
            Verb::StepDown if is_clustered => Request::StepDown(parse_optional(text, strict)?),
            Verb::StepDown | Verb::RemovePeer | Verb::Operate => return Err(NOT_CLUSTERED),
            Verb::Unsupported => {
                return Err(Error::new(codes::BAD_REQUEST, "this request is not supported by this server"));
            }
            Verb::Account | Verb::Names | Verb::List => return Err(BAD_REQUEST),
        })
    }

    /// Checks a consumer's names and filter against the request's subject, because permissions apply to the
    /// subject. Also takes the consumer's name from the subject.
    fn match_subject(&self, mut define: Box<Define>) -> Result<Box<Define>> {
        STREAM_NAME_MISMATCH.when(define.stream_name != self.stream)?;
        let (name, filter) = first(&self.rest);
        let config = &mut define.config;
        let is_durable = !config.durable_name.is_empty();
        let is_legacy = self.verb == Verb::DefineDurable;
        refuse! {
            name.contains(['/', '\\']) => 10127, "Consumer name can not contain path separators";
            is_legacy && !is_durable
                => 10018, "consumer expected to be durable but a durable name was not set";
            name.is_empty() && is_durable
                => 10020, "consumer expected to be ephemeral but a durable name was set in request";
            is_durable && name != config.durable_name
                => 10017, "consumer name in subject does not match durable name in request";
            !filter.is_empty() && !config.filter_subjects.is_empty()
                => 10137, "consumer with multiple subject filters cannot use subject based API";
            !filter.is_empty() && filter != config.filter_subject
                => 10131, "Consumer create request did not match filtered subject from create subject";
        }

        if !name.is_empty() && (!is_legacy || config.name.is_empty()) {
            config.name = name.to_owned();
        }
        Ok(define)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_truncated_by_size_reports_its_length_as_the_limit() {
        let (answer, items) = Page::default().of(0..10, INFOS_PER_PAGE, |_| PAGE_BYTES_MAX / 4);
        assert_eq!((items.len(), &answer["limit"]), (4, &json!(4)));
    }
}
