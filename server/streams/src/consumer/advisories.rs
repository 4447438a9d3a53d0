//! Publishes a consumer's advisories and acknowledgement samples.

use super::delivery::{StreamName, StreamView};
use super::progress::{Next, Pending};
use super::state::Consumer;
use crate::base::delivery::Delivery;
use crate::base::json::without_empty;
use crate::context::turn::Turn;
use serde_json::{Value, json};
use std::task::{Poll, ready};

impl Delivery {
    pub(super) fn fields(self) -> Value {
        let Delivery { deliveries, sequence, consumer_seq } = self;
        json!({ "consumer_seq": consumer_seq, "stream_seq": sequence, "deliveries": deliveries })
    }
}

impl Consumer {
    /// Publishes a consumer advisory. `event` goes into its subject, and `kind` into its `type` field.
    pub(super) fn advise(
        &self,
        event: &str,
        kind: &str,
        mut fields: Value,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) {
        let name = &self.config.name;
        turn.budget.charge(16);
        turn.advise(stream.account, format_args!("CONSUMER.{event}.{}.{name}", stream.name), kind, || {
            fields["stream"] = json!(stream.name);
            fields["consumer"] = json!(name);
            without_empty(fields, "paused")
        });
    }

    pub fn pause_info(&self, unix: u64) -> Value {
        let until = self.config.pause_until.unwrap_or_default();
        json!({ "paused": until.0 > unix, "pause_until": until })
    }

    pub fn advise_pause(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        self.is_paused = self.config.pause_remaining(turn.clock.unix) > 0;
        self.advise("PAUSE", "consumer_pause", self.pause_info(turn.clock.unix), origin.stream_name(), turn);
    }

    pub(super) fn advise_terminated(
        &self,
        delivery: Delivery,
        reason: &str,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let mut fields = delivery.fields();
        fields["reason"] = reason.into();
        self.advise("MSG_TERMINATED", "terminated", fields, origin.stream_name(), turn);
    }

    /// Publishes an advisory for each pending message that was removed from the stream.
    #[cold]
    pub(super) fn advise_removals(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        while let Some((sequence, Pending { deliveries, consumer_seq, .. })) = self.removed.pop_front() {
            let delivery = Delivery { deliveries, sequence, consumer_seq };
            self.advise_terminated(delivery, "Unacknowledged message was deleted", origin, turn);
            ready!(turn.budget.take(1));
        }
        self.removed.shrink_to_fit();
        Poll::Ready(())
    }

    /// Publishes an ack metric for the share of acknowledgements that `sample_freq` selects. Call this before
    /// the acknowledgement is applied.
    #[cold]
    pub(super) fn sample(&self, delivery: Delivery, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        let Some(pending) = self.progress.pending.get(&delivery.sequence) else { return };
        if turn.random() % 100 >= self.config.sample_percent().unwrap_or(0) {
            return;
        }
        // The delivery time follows from the redelivery timer, so that it need not be stored.
        let remaining =
            if let Next::Timer(due) = pending.next { due.saturating_sub(turn.clock.now) } else { 0 };
        let subject = format!("$JS.EVENT.METRIC.CONSUMER.ACK.{}.{}", origin.name, self.config.name);
        turn.publish_event(origin.account, &subject, format_args!("metric.v1.consumer_ack"), || {
            let mut fields = delivery.fields();
            fields["stream"] = json!(origin.name);
            fields["consumer"] = json!(self.config.name);
            fields["ack_time"] = self.config.wait(pending.deliveries).saturating_sub(remaining).into();
            fields
        });
    }
}
