//! Stream requests and their answers, as plain structs that borrow from the input.
//! `docs/reference/protocol.md` describes each field.

use super::generated::ringbolt::control as table;
use flatbuffers::FlatBufferBuilder;

pub use table::Operation;

macro_rules! table {
    (#[$doc:meta] $name:ident, $arguments:ident;
     numbers $($number:ident: $type:ty),*; texts $($text:ident),*;) => {
        #[$doc]
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
        pub struct $name<'a> {
            $(pub $number: $type,)*
            $(pub $text: &'a str,)*
            pub headers: &'a [u8],
            pub payload: &'a [u8],
        }

        impl<'a> $name<'a> {
            /// Verifies and decodes the table. Returns `None` if it is invalid.
            pub fn read(bytes: &'a [u8]) -> Option<Self> {
                let table = flatbuffers::root::<table::$name<'_>>(bytes).ok()?;
                let [headers, payload] =
                    [table.headers(), table.payload()].map(|part| part.map_or(&[][..], |part| part.bytes()));
                $(let $text = table.$text().unwrap_or_default();)*
                Some($name { $($number: table.$number(),)* $($text,)* headers, payload })
            }

            /// Encodes the table.
            pub fn to_bytes(&self) -> Vec<u8> {
                let mut to = FlatBufferBuilder::with_capacity(512 + self.headers.len() + self.payload.len());
                let [payload, headers] = [self.payload, self.headers]
                    .map(|part| (!part.is_empty()).then(|| to.create_vector(part)));
                $(let $text = (!self.$text.is_empty()).then(|| to.create_string(self.$text));)*
                let arguments = table::$arguments { $($number: self.$number,)* $($text,)* headers, payload };
                let table = table::$name::create(&mut to, &arguments);
                to.finish_minimal(table);
                let (mut bytes, start) = to.collapse();
                bytes.drain(..start);
                bytes
            }
        }
    };
}

table! {
    /// The body of a STREAM frame.
    StreamRequest, StreamRequestArgs;
    numbers operation: Operation, inbox: u32, flags: u8, sequence: u64, unix_nanos: u64,
        wait_nanos: u64, messages_max: u64, bytes_max: u64, deliveries_max: u32, history: u32,
        memory: bool, work_queue: bool, expects_last: bool, expects_last_of_subject: bool;
    texts stream, consumer, subject, message_id;
}

table! {
    /// The payload of a message that the stream engine delivers to a client's inbox.
    StreamAnswer, StreamAnswerArgs;
    numbers is_message: bool, status: u16, error: u16, sequence: u64, unix_nanos: u64, deliveries: u64,
        consumer_sequence: u64, pending: u64, duplicate: bool;
    texts description, stream, consumer;
}
