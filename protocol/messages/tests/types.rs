//! Both encodings of the message types, and schema evolution.

use crate::support::fixture;
use ringbolt_messages::*;
use ringbolt_needs::needs;
use serde_json::{Value, json};
use std::process::Command;

fn decode(payload: impl AsRef<[u8]>) -> Result<Message, Error> {
    Codec::new().decode("tasks", payload.as_ref())
}

fn task() -> Message {
    Message::Task(Task { id: "t1".into(), ..Task::default() })
}

#[test]
fn example_sends_a_signed_and_compressed_task_through_a_server() {
    let server = ringbolt_testkit::Server::start(&[]);
    assert_eq!(crate::typed_tasks_example::run(&server.native).unwrap().output, b"read 5000000 bytes");
}

#[test]
fn released_messages_keep_every_field_in_both_encodings() {
    let expected: Value = serde_json::from_slice(&fixture("v1.json")).unwrap();
    for name in ["v1.bin", "v1.json", "plain.envelope", "lz4.envelope", "zstd.envelope", "signed.envelope"] {
        let message = decode(fixture(name)).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&message.to_json().unwrap()).unwrap(), expected, "{name}");
        for message in message.items().iter().chain([&message]) {
            assert_eq!(&decode(Codec::new().encode("tasks", message).unwrap()).unwrap(), message);
        }
    }
}

#[test]
fn fields_that_an_older_writer_lacks_get_defaults() {
    assert_eq!(decode(fixture("older.bin")), Ok(task()));
    assert_eq!(decode("{\"ringbolt\": \"task\", \"id\": \"t1\"}\r\n"), Ok(task()));
}

#[test]
fn additions_of_a_newer_writer_leave_the_rest_readable() {
    let json = json!({"ringbolt": "batch", "messages": [
        {"ringbolt": "lease", "holder": "a"},
        {"ringbolt": "task", "id": "t1", "owner": "a", "attempts": 3},
        {"ringbolt": "task_result", "task_id": "t1", "status": "deferred"},
    ]});
    let result = TaskResult { task_id: "t1".into(), status: Status::Unknown, ..TaskResult::default() };
    let expected = [Message::Unknown, task(), Message::TaskResult(result)];
    assert_eq!(decode(fixture("newer.bin")).unwrap().items(), expected);
    assert_eq!(decode(json.to_string()).unwrap().items(), expected);
}

#[test]
fn untyped_json_is_accepted_and_other_payloads_are_errors() {
    for value in [json!({"type": "task"}), json!([1]), json!("abcRBTM"), json!(7)] {
        assert_eq!(decode(value.to_string()), Ok(Message::Json { value }));
    }
    for text in ["", "hello", r#"{"ringbolt":"task","id":1}"#, r#"{"ringbolt":"task","input":"?"}"#] {
        assert!(matches!(decode(text), Err(Error::Invalid(_))), "{text}");
    }
}

#[test]
fn messages_that_would_not_decode_are_not_encoded() {
    let batch = |item, count| Message::Batch { messages: vec![item; count] };
    let beat = |load| Message::Heartbeat(Heartbeat { load, ..Heartbeat::default() });
    let too_long = batch(beat(0.0), BATCH_MESSAGES_MAX + 1);
    for message in [batch(Message::Unknown, 1), batch(batch(task(), 1), 1), beat(f32::NAN), too_long] {
        assert!(message.to_flatbuffer().is_err() && message.to_json().is_err());
    }
    let longest = batch(beat(0.0), BATCH_MESSAGES_MAX);
    assert!(decode(longest.to_flatbuffer().unwrap()) == Ok(longest));
}

#[test]
fn repeated_offsets_cannot_multiply_memory() {
    let mut out = flatbuffers::FlatBufferBuilder::new();
    let text = out.create_string(&"x".repeat(10_000));
    let capabilities = Some(out.create_vector(&[text; 10_000]));
    let task = schema::Task::create(&mut out, &schema::TaskArgs { capabilities, ..Default::default() });
    let fields = schema::MessageArgs { body_type: schema::Body::Task, body: Some(task.as_union_value()) };
    let root = schema::Message::create(&mut out, &fields);
    schema::finish_message_buffer(&mut out, root);
    assert!(decode(out.finished_data()).is_err_and(|error| error.to_string().contains("too large")));
}

#[needs(flatc)]
#[test]
fn generated_code_matches_a_schema_that_conforms_to_the_released_one() {
    let out = tempfile::tempdir().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/schema/generate");
    assert!(
        Command::new(script)
            .env("RINGBOLT_FLATC", ringbolt_testkit::tool("flatc"))
            .arg(out.path())
            .status()
            .unwrap()
            .success()
    );
    let generated = std::fs::read_to_string(out.path().join("messages.rs")).unwrap();
    assert!(generated == include_str!("../src/generated/messages.rs"), "run {script}");
}

#[test]
fn floats_in_json_keep_every_digit() {
    let message = Message::Json { value: json!(0.947_925_811_952_999_7) };
    assert_eq!(decode(Codec::new().encode("tasks", &message).unwrap()), Ok(message));
}
