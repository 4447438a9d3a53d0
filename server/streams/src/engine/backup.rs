//! Routes backup requests, and admits imported records under the same limits as published messages.

use super::figures::StreamFigures;
use super::state::Engine;
use crate::api::backup::{Answer, Capacity, Listed, Request, answer};
use crate::base::error::{BAD_REQUEST, NO_LEADER, NO_STREAM, READ_ONLY, Result};
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::command::Command;
use crate::stream::waiters::Waiter;

/// The maximum number of streams in one response to a list request.
const LISTED_MAX: usize = 256;

impl Engine {
    pub fn backup_request(&mut self, name: &str, input: Input<'_>, turn: &mut Turn<'_>) {
        if let Some(result) = self.try_backup_request(name, input, turn).transpose() {
            answer(input.reply().within(input.account), result, turn);
        }
    }

    /// Returns `Ok(None)` if the stream replies later.
    fn try_backup_request(
        &mut self,
        name: &str,
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Option<Answer<'static>>> {
        let id = self.directory.get(input.account, name).map(|listing| listing.id);
        let id = id.filter(|&id| self.has_stream(id)).ok_or(NO_STREAM);
        match postcard::from_bytes(input.payload).map_err(|_| BAD_REQUEST)? {
            Request::List(account, name) => {
                let listed = self.directory.after(account, name).take(LISTED_MAX).map(|listing| Listed {
                    account: listing.account.clone(),
                    name: listing.name.clone(),
                    origins: listing.sources.keys().cloned().collect(),
                });
                Ok(Some(Answer::Streams(listed.collect())))
            }
            Request::Retain { is_first } => {
                self.update_and_wake(id?, |stream| stream.retain_copied(is_first, turn)).transpose()?;
                Ok(Some(Answer::Done))
            }
            Request::Export { is_first } => {
                self.update_and_wake(id?, |stream| stream.request_export(is_first, input.reply()))
                    .transpose()?;
                Ok(None)
            }
            Request::Health => {
                let network = &turn.common.network;
                READ_ONLY.when(!self.catalogue.failed.is_empty())?;
                NO_LEADER.when(network.is_enabled && !network.view.is_current)?;
                Ok(Some(Answer::Done))
            }
            Request::Capacity => Ok(Some(Answer::Capacity(self.capacity(turn)))),
            Request::MeasureDisk => {
                for volume in self.volumes.values_mut() {
                    volume.headroom.forget();
                    volume.measure_space(turn.clock.now);
                }
                Ok(Some(Answer::Done))
            }
            Request::FreeDisk => Ok(Some(match self.volumes.values().next().map(|it| &it.headroom) {
                Some(headroom) if headroom.is_stale => Answer::Busy,
                headroom => Answer::FreeDisk(headroom.and_then(|headroom| headroom.free_bytes)),
            })),
            Request::Keys(_) => Err(BAD_REQUEST),
            Request::Figures => {
                let figures = StreamFigures::of(&self.streams[&id?].0, turn);
                Ok(Some(Answer::Figures(serde_json::json!(figures).to_string())))
            }
            Request::Import(_) if self.is_backlogged(id.clone()?, turn.common) => Ok(Some(Answer::Busy)),
            Request::Import(records) => self
                .propose_import(id?, records, input.reply(), Engine::check_restored_capacity, turn)
                .map(|()| None),
        }
    }

    fn capacity(&self, turn: &mut Turn<'_>) -> Capacity {
        let limits = turn.common.settings.stored_bytes_max;
        let overruns = [0, 1].map(|kind| {
            let Some(limit) = limits[kind] else { return 0 };
            // No store has room for more than its limit, so this one includes the overruns.
            self.storage_limit(kind, limit + 1, turn).map_or(0, |extended| extended - limit)
        });
        let network = &turn.common.network;
        Capacity {
            node: turn.common.settings.server_name.clone(),
            nodes: network.view.available_nodes.max(1),
            is_clustered: network.is_enabled,
            limits,
            stored: self.usage.all.stored(),
            overruns,
            reserved: [0, 1].map(|kind| self.directory.reserved_bytes(kind)),
            payload_bytes_max: turn.host.payload_bytes_max() as u64,
        }
    }

    /// Checks backup records against the limits, and proposes them to the stream's log.
    pub fn propose_import(
        &mut self,
        id: StreamId,
        records: &[u8],
        reply: Reply,
        check_capacity: fn(&Engine, StreamId, usize, &mut Turn<'_>) -> Result<()>,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let conditions = self.conditions(id, turn);
        let (stream, _) = &self.streams[&id];
        let (records, bytes) = stream.validate_import(records, conditions, turn)?;
        if bytes > 0 {
            // `check_capacity` adds the overhead of one message.
            check_capacity(self, id, (bytes - stream.machine.messages.size("", false, 0)) as usize, turn)?;
        }
        let command = Command::Import(records[..].into());
        let waiter = Waiter::Importer(reply);
        self.update_and_wake(id, |stream| stream.log.propose(turn.clock.unix, &command, waiter));
        Ok(())
    }
}
