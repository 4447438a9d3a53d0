//! Records are read back as they were written.

use super::*;

#[test]
fn records_are_read_as_they_were_written() {
    let large = Bytes::from(vec![7; 9000]);
    let connection = ConnectionId { slot: 1, generation: 2 };
    let publish = |payload, reply, group: Option<&'static str>| MeshPublish {
        subject: b"a.b",
        publication: Publication {
            publisher: PublisherId { shard: 3, connection: ConnectionId { slot: 4, generation: 5 } },
            account: AccountId(300),
            flags: Flags(0x43),
            timestamp_nanos: 6,
            correlation_id: 7,
            reply,
            header_bytes: 70_000,
            deliveries: 500,
            payload,
            ..Publication::EMPTY
        },
        way: Routing {
            subject_hash: 8,
            plain: group.is_none(),
            recipient: group.map(Recipient::Group),
            hops: 1,
        },
    };
    let interest = |sequence, count, pattern, group| Record::Interest {
        sequence,
        account: AccountId(7),
        count,
        pattern,
        group,
    };
    let records = [
        Read::Publish(publish(Payload::Copied(b"small"), None, None)),
        Read::Control(interest(9, 2, "a.*", Some("workers"))),
        Read::Publish(publish(Payload::Shared(&large), Some(b"inbox.1"), Some("workers"))),
        Read::Control(interest(10, 0, ">", None)),
        Read::Control(Record::InterestInForce { sequence: 11 }),
        Read::Control(Record::Pause { publisher: connection }),
        Read::Publish(publish(Payload::Copied(b""), None, None)),
        Read::Control(Record::Resume { publisher: connection }),
        Read::Control(Record::Answer {
            client: connection,
            account: AccountId(3),
            reply: b"in.1",
            words: b"done",
        }),
        Read::Control(Record::OfferAnswered { number: 12, answer: OfferAnswer::Taken }),
        Read::Control(Record::OfferAnswered { number: 13, answer: OfferAnswer::Unwanted }),
        Read::Control(Record::OfferAnswered { number: 14, answer: OfferAnswer::Full }),
        Read::Control(Record::Offer { number: 15 }),
        Read::Publish(publish(Payload::Copied(b"kept"), None, Some("workers"))),
        Read::Control(Record::MembersChanged { account: AccountId(3), group: "workers" }),
        Read::Control(Record::Relocation { bytes: b"request" }),
        Read::Control(Record::Fence),
    ];
    let mut batch = MeshBatch::default();
    for record in &records {
        match record {
            Read::Control(record) => batch.push(record),
            Read::Run(..) => unreachable!("the list has no run"),
            Read::Publish(publish) => {
                let message = Message { subject: "a.b", publication: &publish.publication };
                batch.push_message(&Forward { message: &message, way: publish.way });
            }
        }
    }
    assert_eq!(batch.records().collect::<Vec<_>>(), records);
    assert_eq!(batch.messages(), 4);
    assert!(batch.size_bytes() > 9000);
}

#[test]
fn a_message_that_was_read_last_is_read_again() {
    let large = Bytes::from(vec![7; 9000]);
    let payloads = [
        Payload::Copied(b"small"),
        Payload::Shared(&large),
        Payload::Copied(b""),
        Payload::Shared(&large),
        Payload::Shared(&large),
    ];
    let mut batch = MeshBatch::default();
    batch.push(&Record::InterestInForce { sequence: 11 });
    for (payload, number) in payloads.into_iter().zip(0..) {
        let publication = Publication { payload, correlation_id: number, ..Publication::EMPTY };
        let message = Message { subject: "a.b", publication: &publication };
        let way = Routing { subject_hash: 8, plain: true, recipient: None, hops: 1 };
        batch.push_message(&Forward { message: &message, way });
    }
    let mut reader = batch.reader();
    assert_eq!(reader.control(), Record::InterestInForce { sequence: 11 });
    while reader.kind().is_some() {
        let message = reader.message();
        let mut again = batch.again(&reader, message.subject.as_ptr());
        assert_eq!(again.message(), message);
        assert_eq!((again.rest, again.shared.len()), (reader.rest, reader.shared.len()));
    }
}
