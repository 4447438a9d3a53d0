//! Splits MQTT input into packets. Complete ones are read in place, and split ones are reassembled.

use super::client::{MqttClient, Phase};
use super::state::Step;
use crate::base::close_reason::CloseReason;
use crate::budget::steps::{CONNECT_STEPS, steps_of};
use crate::bus::Bus;
use crate::clients::rate_limit::{Load, Metered};
use crate::clients::sender::{Screened, Stage};
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::decode::{self, CONNECT, Frame, PLAIN_PUBLISH, Packet};
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, Violation};

/// Limit on a CONNECT: enough for the largest will and a token.
const CONNECT_BYTES_MAX: usize = 160 << 10;
/// What any other packet may have beyond the largest payload.
const HEAD_BYTES_MAX: usize = 64 << 10;

impl MqttClient {
    /// Processes input within the budget. Returns the number of trailing bytes left for a later turn.
    #[inline(never)]
    pub fn receive(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let left = self.read(input, bus, turn).unwrap_or_else(|violation| {
            self.refuse(violation, bus, turn);
            0
        });
        self.advance(bus, turn);
        left
    }

    fn read(&mut self, mut input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Result<usize, Violation> {
        if !self.sender.partial().is_empty() && self.sender.stage != Stage::Verifying {
            let Some(rest) = self.finish_packet(input, bus, turn)? else { return Ok(0) };
            input = rest;
        }
        while !input.is_empty() && bus.sinks.delivery.is_open(self.sender.id) {
            if self.sender.stage == Stage::Verifying {
                let is_kept = self.sender.keep_waiting(input, bus);
                self.close_unless(is_kept, bus, turn);
                break;
            }
            if !turn.has_budget() {
                return Ok(input.len());
            }
            let frame = self.frame(input, bus)?;
            let Some(frame) = frame.filter(|frame| frame.end <= input.len()) else {
                let needed = frame.map_or(0, |frame| frame.end);
                if !self.sender.has_room_for(needed, bus, turn) {
                    return Ok(input.len());
                }
                let is_kept = self.sender.begin(input, needed, bus);
                self.close_unless(is_kept, bus, turn);
                break;
            };
            let (packet, rest) = input.split_at(frame.end);
            input = match self.screen(packet, frame, bus, turn) {
                Screened::Pass => &rest[self.packet(packet, frame, rest, bus, turn)?..],
                Screened::Wait => return Ok(input.len()),
                Screened::Skip(_) => rest,
            };
        }
        Ok(0)
    }

    /// The extent of the next packet. A wrong start or length is refused before the packet is buffered.
    #[inline]
    fn frame(&self, input: &[u8], bus: &Bus) -> Result<Option<Frame>, Violation> {
        let is_first = self.sender.stage == Stage::AwaitingHello;
        Violation::protocol("the first packet is not an MQTT CONNECT")
            .when(is_first && input[0] != CONNECT)?;
        let frame = decode::frame(input)?;
        let bytes_max =
            || if is_first { CONNECT_BYTES_MAX } else { self.payload_bytes_max(bus) + HEAD_BYTES_MAX };
        Violation::new(Reason::TOO_LARGE, "the packet exceeds payload_bytes_max")
            .when(frame.is_some_and(|frame| frame.end > HEAD_BYTES_MAX && frame.end > bytes_max()))?;
        Ok(frame)
    }

    /// Completes and handles the packet begun earlier. Returns the input after it, or `None` if all is used
    /// up.
    #[cold]
    fn finish_packet<'i>(
        &mut self,
        received: &'i [u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Option<&'i [u8]>, Violation> {
        let (mut partial, mut input) = (self.sender.take_partial(bus), received);
        let frame = loop {
            let needed = match self.frame(&partial, bus)? {
                Some(frame) if frame.end == partial.len() => break frame,
                frame => frame.map_or(partial.len() + 1, |frame| frame.end),
            };
            let needs_memory = self.sender.stage == Stage::Ready
                && needed >= bus.limits().gathered_bytes_min
                && partial.capacity() < needed;
            if input.is_empty() || needs_memory && !self.sender.has_room_for(needed, bus, turn) {
                let is_kept = self.sender.put_back(partial, bus);
                self.close_unless(is_kept, bus, turn);
                return Ok(Some(input).filter(|input| !input.is_empty()));
            }
            if needs_memory {
                partial.reserve_exact(needed - partial.len());
            }
            let more;
            (more, input) = input.split_at((needed - partial.len()).min(input.len()));
            partial.extend_from_slice(more);
        };
        if let screened @ (Screened::Wait | Screened::Skip(_)) = self.screen(&partial, frame, bus, turn) {
            return Ok(self.sender.set_aside(partial, screened, (received, input.len()), bus));
        }
        self.sender.finish_reassembly();
        let result = self.packet(&partial, frame, b"", bus, turn);
        bus.sinks.delivery.pool.give_partial(partial);
        result.map(|_| Some(input))
    }

    fn close_unless(&mut self, is_kept: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !is_kept {
            self.close(CloseReason::UnadmittedBytes, bus, turn);
        }
    }

    /// Applies rate limits.
    #[inline]
    fn screen(&mut self, packet: &[u8], frame: Frame, bus: &mut Bus, turn: &mut Turn<'_>) -> Screened {
        if self.sender.is_fast_path || self.sender.stage != Stage::Ready {
            return Screened::Pass;
        }
        let (load, may_drop) = match decode::packet(packet[0], &packet[frame.body..], self.version) {
            // A dropped alias would send later messages to the wrong topic.
            Ok(Packet::Publish(publish)) => {
                let bytes = publish.properties.0.len() + publish.payload.len();
                (Load::of(1, bytes), publish.qos == Qos::AtMostOnce && !sets_alias(&publish))
            }
            Ok(Packet::Subscribe(..) | Packet::Unsubscribe(..)) => (Load::CHANGE, false),
            _ => return Screened::Pass,
        };
        match self.sender.meter(load, bus, turn) {
            Metered::Pass => return Screened::Pass,
            Metered::Wait => return Screened::Wait,
            Metered::Drop(_) if may_drop => turn.charge(steps_of(0)),
            Metered::Drop(_) | Metered::Close => self.close(CloseReason::Rate, bus, turn),
        }
        Screened::Skip(packet.len())
    }

    /// Handles one packet. Returns the bytes of `rest` that were handled with it, as a run.
    #[inline]
    fn packet(
        &mut self,
        packet: &[u8],
        frame: Frame,
        rest: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<usize, Violation> {
        let body = &packet[frame.body..];
        if self.phase != Phase::Online || self.change.is_some() {
            turn.charge(CONNECT_STEPS);
            // Near the drain deadline, the input of a paused client is processed too.
            Violation::new(Reason::SHUTTING_DOWN, "the server is shutting down")
                .when(self.phase != Phase::Connecting)?;
            return self.connect(body, bus, turn).map(|()| 0);
        }
        turn.charge(steps_of(packet.len()));
        match decode::packet(packet[0], body, self.version)? {
            Packet::Publish(publish) => {
                if self.publish(&publish, bus, turn)? && rest.first() == Some(&PLAIN_PUBLISH) {
                    return Ok(self.run(&body[..body.len() - publish.payload.len()], rest, bus, turn));
                }
            }
            Packet::Ack(AckKind::PubRel, id, _) => self.push(Step::Release(id), bus, turn),
            Packet::Ack(kind, id, reason) => self.on_ack(kind, id, reason, bus, turn)?,
            Packet::Subscribe(id, filters) => self.request_change(id, true, filters, bus, turn)?,
            Packet::Unsubscribe(id, filters) => self.request_change(id, false, filters, bus, turn)?,
            Packet::Ping => self.push(Step::Ping, bus, turn),
            Packet::Disconnect(reason, expiry_seconds) => {
                self.disconnect(reason, expiry_seconds, bus, turn)?;
            }
        }
        Ok(0)
    }
}

fn sets_alias(publish: &decode::Publish<'_>) -> bool {
    !publish.topic.is_empty()
        && publish.properties.get(ringbolt_protocol::mqtt::properties::TOPIC_ALIAS).is_some()
}
