//! Passes the requests of tasks to the stream that serves them, and carries the messages between the streams
//! of tasks.

use compact_str::CompactString;

use super::entry_points::Streams;
use super::state::Engine;
use crate::api::subjects::first;
use crate::base::error::{NO_LEADER, NOT_ENABLED};
use crate::base::members::GroupId;
use crate::base::task_protocol::{
    OUTPUT_STREAM, QUEUES, SCHEDULE_STREAM, STREAM, ScheduledTask, queue_stream, stream_of,
};
use crate::base::task_relay::{Body, Relay};
use crate::cluster::wire::{self, Message};
use crate::config::stream::Storage;
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::shard_message::{Listing, ShardMessage};
use crate::stream::tasks::answers::{Refusal, send_json};
use crate::stream::tasks::ledger::trials::try_first;
use crate::stream::tasks::output::request::Request as OutputRequest;
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::role::RoleRequest;
use crate::stream::tasks::schedules::firings::Verdict;
use crate::stream::tasks::schedules::request::{Operation, Request as ScheduleRequest};
use crate::stream::tasks::schedules::state::removal;

impl Streams {
    /// Whether this shard refuses new tasks, because the unfinished ones need the rest of the memory.
    #[doc(hidden)]
    pub fn lacks_task_memory(&self) -> bool {
        self.engine.lacks_task_memory(&self.common)
    }

    /// This server's limit on the bytes of file streams.
    #[doc(hidden)]
    pub fn file_bytes_max(&self) -> Option<u64> {
        self.common.settings.stored_bytes_max[Storage::File as usize]
    }

    #[doc(hidden)]
    pub fn has_scheduled_task(&self) -> bool {
        !self.common.scheduled_tasks.is_empty()
    }

    /// The host submits each of these like a client, and must then call [`Streams::on_scheduled_task`].
    #[doc(hidden)]
    pub fn take_scheduled_task(&mut self) -> Option<ScheduledTask> {
        self.common.scheduled_tasks.pop_front()
    }

    /// `refusal` has a status and its description, unless the task was accepted.
    #[doc(hidden)]
    pub fn on_scheduled_task(&mut self, account: &str, ticket: u64, refusal: Option<(u64, String)>) {
        if let Some(id) = self.find(account, SCHEDULE_STREAM) {
            self.engine.update_and_wake(id, |stream| stream.on_scheduled_task(Verdict { ticket, refusal }));
            self.due = Some(0);
        }
    }
}

fn read_request<'a>(tokens: &str, input: Input<'a>, turn: &mut Turn<'_>) -> Result<RoleRequest<'a>, Refusal> {
    let names @ (verb, _) = first(tokens);
    match stream_of(verb) {
        OUTPUT_STREAM => {
            OutputRequest::read(names, input, turn).map(|(id, request)| RoleRequest::Output(id, request))
        }
        SCHEDULE_STREAM => ScheduleRequest::read(names, input, turn).map(RoleRequest::Schedules),
        _ => Request::read(tokens, input, turn).map(RoleRequest::Ledger),
    }
}

pub(super) fn is_stream_of_tasks(name: &str) -> bool {
    name.starts_with(QUEUES) || [OUTPUT_STREAM, SCHEDULE_STREAM].contains(&name)
}

fn check_served(account: &str, has_records: bool, turn: &mut Turn<'_>) -> Result<(), Refusal> {
    NOT_ENABLED.when(turn.host.allowance(account).is_none())?;
    let network = &turn.common.network;
    // A node that is behind the metadata may not know all streams.
    NO_LEADER.when(!has_records && network.is_enabled && !network.view.is_current)?;
    Ok(())
}

impl Engine {
    /// Handles a request for its stream, if that exists. `tokens` are its verb and its capability.
    #[inline(never)]
    pub(super) fn serve_task_request(
        &mut self,
        id: Option<StreamId>,
        tokens: &str,
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) {
        let id = id.filter(|&id| self.has_stream(id));
        let served = check_served(input.account, id.is_some(), turn).and_then(|()| {
            let mut request = read_request(tokens, input, turn)?;
            for name in [STREAM, stream_of(first(tokens).0)] {
                if self.directory.is_vacated(input.account, name, turn.clock.now) {
                    return Err(Refusal::new(503, format!("stream {name} is being restored")));
                }
            }
            if let RoleRequest::Ledger(request) = &mut request
                && request.verb == Verb::Delete
            {
                // A deletion skips the streams that this node does not know.
                check_served(input.account, false, turn)?;
                request.lacks_queue = !request.capability.is_empty()
                    && self.directory.get(input.account, &queue_stream(&request.capability)).is_none();
            }
            let Some(id) = id else {
                let text = self.answer_without_stream(&request, input.account, turn)?;
                send_json(input.reply().within(input.account), &text, false, turn);
                return Ok(());
            };
            if let RoleRequest::Output(task, OutputRequest::Output(viewer)) = &request
                && self.is_ledger(id)
            {
                // A write needs an answer from this shard, so there is no output unless it knows the stream.
                check_served(input.account, false, turn)?;
                if self.directory.get(input.account, OUTPUT_STREAM).is_some() {
                    return Err(Refusal::new(503, format!("stream {OUTPUT_STREAM} is not available yet")));
                }
                request = RoleRequest::Ledger(viewer.for_ledger(task, turn.clock.now));
            }
            self.find_shortage(id, &mut request, turn);
            self.update_and_wake(id, |stream| stream.on_task_request(request, turn)).unwrap_or(Ok(()))
        });
        if let Err(refusal) = served {
            refusal.send(input.reply().within(input.account), turn);
        }
    }

    /// The queues in which a deleted tenant may have limits. `capability` is empty for all.
    fn list_queues(&self, account: &str, capability: &str, turn: &mut Turn<'_>) -> Vec<CompactString> {
        let is_selected = |name: &&String| match capability {
            "" => name.starts_with(QUEUES),
            capability => **name == queue_stream(capability),
        };
        let names = self.directory.of(account).map(|listing| &listing.name);
        names.inspect(|_| turn.budget.charge(1)).filter(is_selected).map(CompactString::from).collect()
    }

    pub(super) fn is_ledger(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|(stream, _)| stream.machine.config.name == STREAM)
    }

    fn answer_without_stream(
        &self,
        request: &RoleRequest<'_>,
        account: &str,
        turn: &Turn<'_>,
    ) -> Result<String, Refusal> {
        let not_yet = |name| Err(Refusal::new(503, format!("stream {name} does not exist yet")));
        match request {
            RoleRequest::Ledger(request) => match request.verb {
                Verb::List if request.count.is_some() => Ok(r#"{"counts":[]}"#.to_owned()),
                Verb::List => Ok(r#"{"tasks":[]}"#.to_owned()),
                _ if request.is_trial && self.directory.get(account, STREAM).is_none() => {
                    try_first(request, turn).and_then(|()| not_yet(STREAM))
                }
                Verb::Submit | Verb::Call => not_yet(STREAM),
                // A restore may be about to bring the tasks back, and these streams have their inputs.
                Verb::Delete if self.directory.of(account).any(|it| is_stream_of_tasks(&it.name)) => Err(
                    Refusal::new(503, format!("stream {STREAM} is missing; the next submission creates it")),
                ),
                // The files may still have the bytes of a stream that was deleted.
                Verb::Delete if request.erases => Err(Refusal::new(
                    412,
                    format!("an erasure needs stream {STREAM}: configure any capability to create it"),
                )),
                Verb::Delete => Ok(request.report(0, request.lacks_queue, account, turn).to_string()),
                _ => Err(Refusal::no_task(&request.id)),
            },
            RoleRequest::Output(..) if self.directory.get(account, STREAM).is_some() => {
                not_yet(OUTPUT_STREAM)
            }
            RoleRequest::Output(id, _) => Err(Refusal::no_task(id)),
            RoleRequest::Schedules(request) => match request.operation {
                Operation::Schedule { .. } => not_yet(SCHEDULE_STREAM),
                Operation::Unschedule { .. } => Ok(removal(false)),
                Operation::List { .. } => Ok(r#"{"schedules":[]}"#.to_owned()),
            },
        }
    }

    /// Notes in a request whether the server and the account have room for what it would store.
    fn find_shortage(&self, id: StreamId, request: &mut RoleRequest<'_>, turn: &mut Turn<'_>) {
        let (stream, _) = &self.streams[&id];
        let queued = stream.task_request_bytes();
        match request {
            RoleRequest::Ledger(request) => {
                request.lacks_memory = self.memory_for(stream.account(), turn).bytes_left == 0;
                if request.verb.adds_work() || request.verb == Verb::Signal {
                    // The input is stored with the task and in its queue.
                    request.shortage = self.check_capacity(id, 2 * request.bytes() + queued, turn).err();
                }
                // A running task may need its children in order to end.
                if request.verb.adds_work() && request.parent.is_empty() && request.shortage.is_none() {
                    request.shortage = self.check_task_memory(stream.account(), turn.common).err();
                }
            }
            RoleRequest::Output(_, OutputRequest::Write(write)) => {
                write.shortage = self.check_capacity(id, write.bytes() + queued, turn).err();
            }
            RoleRequest::Output(..) => {}
            RoleRequest::Schedules(request) => {
                request.shortage = self.check_capacity(id, request.bytes + queued, turn).err();
            }
        }
    }

    /// Sends the messages that a stream has queued.
    #[inline(never)]
    pub(super) fn send_relays(&mut self, sender: StreamId, turn: &mut Turn<'_>) {
        for relay in std::mem::take(&mut turn.common.relays) {
            let account = self.streams[&sender].0.account();
            let name = match &relay.body {
                Body::Erase(erasure) if erasure.stream == QUEUES => {
                    if check_served(account, false, turn).is_ok() {
                        let body = Body::Queues(self.list_queues(account, &erasure.capability, turn));
                        self.update_and_wake(sender, |it| it.on_relay(Relay { body, ..relay }, turn));
                    }
                    continue;
                }
                &Body::AskScrub(node) => {
                    self.send_scrub_poll(account, node, relay.session, turn);
                    continue;
                }
                Body::Knock | Body::Reports(_) | Body::Ask(_) | Body::Mark(_) => STREAM,
                Body::Erased(_) | Body::AskAges(..) => STREAM,
                Body::Erase(erasure) => &erasure.stream,
                Body::TellAges(stream, _) => stream,
                Body::Tell(_) | Body::TellWinners(_) | Body::Ended(_) => OUTPUT_STREAM,
                Body::Open | Body::Orders(_) => &queue_stream(&relay.capability),
                Body::Queues(_) | Body::EraseRemoved | Body::Scrubbed => {
                    unreachable!("the engine sends this")
                }
            };
            // A queue would wait for good for a stream that only has the name of the records.
            let can_answer = |it: &&Listing| it.holds_tasks || !matches!(relay.body, Body::Knock);
            match self.directory.get(account, name).filter(can_answer) {
                Some(listing) => self.send_relay((listing.id, listing.key.number), relay, turn),
                None => _ = self.update_and_wake(sender, |it| it.on_absent_relay_target(relay, turn)),
            }
        }
    }

    pub(super) fn send_relay(&mut self, (id, group): (StreamId, GroupId), relay: Relay, turn: &mut Turn<'_>) {
        let network = &turn.common.network;
        let shard = id.shard(turn.common.shards);
        match relay.via.filter(|&via| via != network.node) {
            Some(via) => _ = Message::Detour(Box::new(relay)).send(via, group, turn),
            None if network.is_enabled => {
                self.send_to_leader(group, wire::Request::Relay(Box::new(relay)), turn);
            }
            None if shard == turn.common.shard => self.on_relay(id, relay, turn),
            None => ShardMessage::Relay(id, relay).send(shard, turn),
        }
    }

    pub(super) fn on_relay(&mut self, id: StreamId, relay: Relay, turn: &mut Turn<'_>) {
        self.update_and_wake(id, |stream| stream.on_relay(relay, turn));
        self.send_relays(id, turn);
    }
}
