//! Chooses the number of replicas for the streams that ringbolt creates without a stated number.

use super::entry_points::Streams;
use super::state::Engine;
use crate::api::requests::Call;
use crate::api::restore;
use crate::api::subjects::Verb;
use crate::base::error::{NO_LEADER, Result, refuse};
use crate::base::{codes, json};
use crate::config::native::NativeBody;
use crate::config::stream::{PersistMode, StreamConfig};
use crate::context::host::Host;
use crate::context::network::View;
use crate::context::turn::Turn;
use ringbolt_protocol::headers;
use serde_json::{Map, Value};

/// With the value `auto`, this header leaves the replicas of a new stream to the server. It is no part of the
/// configuration, so nats-server and earlier releases serve such a request as a plain one.
#[doc(hidden)]
pub const REPLICAS_HEADER: &str = "Ringbolt-Replicas";

/// Three replicas outlast a node. The other numbers are for smaller clusters, and for accounts whose tiers
/// lack three.
const PREFERRED: [u8; 5] = [3, 5, 4, 2, 1];

/// The first preferred number that the account's tiers and the nodes with these tags allow. A node that is
/// down counts, because it gets its replica when it returns.
fn default_replicas(account: &str, tags: &[String], view: &View, host: &dyn Host) -> u8 {
    let nodes = view.nodes.values().filter(|node| !node.is_gone && node.profile.has_tags(tags)).count();
    let tiers = host.tiers(account);
    let fits = |count: &u8| usize::from(*count) <= nodes && tiers.is_none_or(|all| all.contains_key(count));
    PREFERRED.into_iter().find(fits).unwrap_or(1)
}

impl Engine {
    /// Writes the number of replicas into a request that creates a stream and leaves that to the server. The
    /// metadata leader then gets a plain request.
    pub(super) fn choose_replicas(&self, call: &mut Call, block: &[u8], turn: &mut Turn<'_>) -> Result<()> {
        let is_creation = call.verb == Verb::Create && call.kind != restore::BEGIN_KIND;
        let Some(value) = headers::find(block, REPLICAS_HEADER).filter(|_| is_creation) else {
            return Ok(());
        };
        refuse! {
            value != b"auto" => codes::STREAM_INVALID,
                "the header {REPLICAS_HEADER} must be \"auto\": state a number as num_replicas";
        }
        if !turn.common.network.is_enabled {
            return Ok(());
        }
        turn.budget.charge(2 * json::steps(call.payload.len()));
        let native = NativeBody::read(&call.payload).map(|body| body.to_json().to_string());
        let text = native.as_ref().map_or(&call.payload[..], String::as_bytes);
        let config: StreamConfig = json::parse(text, turn.common.settings.strict)?;
        if config.num_replicas != 0 || config.persist_mode == PersistMode::Async {
            return Ok(());
        }
        let view = &turn.common.network.view;
        let replicas = match self.directory.get(&call.account, &call.stream) {
            Some(listing) => listing.tier.replicas(),
            None if view.is_current => {
                default_replicas(&call.account, &config.placement.tags, view, turn.host)
            }
            // Without the metadata, this node knows neither the nodes nor the streams.
            None => return Err(NO_LEADER),
        };
        let mut body: Map<String, Value> = json::parse(text, false)?;
        body.insert("num_replicas".to_owned(), replicas.into());
        call.payload = Value::Object(body).to_string().into();
        Ok(())
    }
}

impl Streams {
    /// The replicas that a stream has, or else the default for its account.
    #[doc(hidden)]
    pub fn replicas_for(&self, account: &str, stream: &str, host: &dyn Host) -> u8 {
        match self.engine.directory.get(account, stream) {
            Some(listing) => listing.tier.replicas(),
            None => default_replicas(account, &[], &self.common.network.view, host),
        }
    }
}
