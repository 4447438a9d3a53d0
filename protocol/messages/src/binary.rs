//! Converts messages to and from FlatBuffers.

use crate::error::{Error, invalid};
use crate::message::{BATCH_MESSAGES_MAX, Coordination, Heartbeat, Message, Status, Task, TaskResult};
use crate::schema::{self, Body};
use flatbuffers::{FlatBufferBuilder, ForwardsUOffset, Vector, VerifierOptions, WIPOffset};

/// Many offsets may point at the same data. This bounds the size of a buffer once they are all followed.
const EXPANSION_MAX: usize = 16;
/// The builder panics above 2 GiB, so it gets at most this much.
const ENCODED_BYTES_MAX: usize = 1 << 30;
const STATUSES: [(Status, schema::Status); 3] = [
    (Status::Succeeded, schema::Status::Succeeded),
    (Status::Failed, schema::Status::Failed),
    (Status::Cancelled, schema::Status::Cancelled),
];

type Texts<'a> = Vector<'a, ForwardsUOffset<&'a str>>;
type Field<T> = Result<Option<WIPOffset<T>>, Error>;

impl Message {
    /// Encodes the message as a plain FlatBuffer, without checksum or compression.
    pub fn to_flatbuffer(&self) -> Result<Vec<u8>, Error> {
        self.check_encodable()?;
        let mut writer = Writer(FlatBufferBuilder::with_capacity(256));
        let root = writer.message(self)?;
        schema::finish_message_buffer(&mut writer.0, root);
        Ok(writer.0.finished_data().to_vec())
    }

    /// Verifies and decodes a FlatBuffer. Other bytes are decoded as JSON.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        // Byte 3 is the top of the root offset. It is zero, which JSON never contains.
        if bytes.len() < 8 || bytes[3] != 0 || !schema::message_buffer_has_identifier(bytes) {
            return Self::from_json(bytes);
        }
        let limits = VerifierOptions {
            max_tables: 2 * (BATCH_MESSAGES_MAX + 1),
            max_apparent_size: bytes.len().saturating_mul(EXPANSION_MAX),
            ..VerifierOptions::default()
        };
        let root = schema::root_as_message_with_opts(&limits, bytes);
        let message = read(root.map_err(|why| invalid(why.to_string().lines().next().unwrap_or_default()))?)?;
        message.check().map(|()| message)
    }
}

struct Writer<'a>(FlatBufferBuilder<'a>);

impl<'a> Writer<'a> {
    fn message(&mut self, message: &Message) -> Result<WIPOffset<schema::Message<'a>>, Error> {
        let (body_type, body) = match message {
            Message::Task(task) => {
                let fields = schema::TaskArgs {
                    id: self.text(&task.id)?,
                    kind: self.text(&task.kind)?,
                    input: self.bytes(&task.input)?,
                    capabilities: self.texts(&task.capabilities)?,
                    deadline_unix_millis: task.deadline_unix_millis,
                };
                (Body::Task, schema::Task::create(&mut self.0, &fields).as_union_value())
            }
            Message::TaskResult(result) => {
                let status = STATUSES.iter().find(|pair| pair.0 == result.status);
                let fields = schema::TaskResultArgs {
                    task_id: self.text(&result.task_id)?,
                    status: status.map_or(schema::Status::Unknown, |pair| pair.1),
                    output: self.bytes(&result.output)?,
                    error: result.error.as_ref().map_or(Ok(None), |error| self.text(error))?,
                    duration_micros: result.duration_micros,
                };
                (Body::TaskResult, schema::TaskResult::create(&mut self.0, &fields).as_union_value())
            }
            Message::Coordination(step) => {
                let fields = schema::CoordinationArgs {
                    sender: self.text(&step.sender)?,
                    action: self.text(&step.action)?,
                    topic: self.text(&step.topic)?,
                    round: step.round,
                    participants: self.texts(&step.participants)?,
                    data: self.bytes(&step.data)?,
                };
                (Body::Coordination, schema::Coordination::create(&mut self.0, &fields).as_union_value())
            }
            Message::Heartbeat(beat) => {
                let fields = schema::HeartbeatArgs {
                    agent: self.text(&beat.agent)?,
                    sequence: beat.sequence,
                    load: beat.load,
                    active_tasks: beat.active_tasks,
                    sent_unix_millis: beat.sent_unix_millis,
                };
                (Body::Heartbeat, schema::Heartbeat::create(&mut self.0, &fields).as_union_value())
            }
            Message::Batch { messages } => {
                let items = messages.iter().map(|item| self.message(item)).collect::<Result<Vec<_>, _>>()?;
                let fields = schema::BatchArgs { messages: Some(self.0.create_vector(&items)) };
                (Body::Batch, schema::Batch::create(&mut self.0, &fields).as_union_value())
            }
            Message::Json { value } => {
                let fields = schema::JsonArgs { text: self.text(&value.to_string())? };
                (Body::Json, schema::Json::create(&mut self.0, &fields).as_union_value())
            }
            Message::Unknown => unreachable!("check_encodable rejects it"),
        };
        Ok(schema::Message::create(&mut self.0, &schema::MessageArgs { body_type, body: Some(body) }))
    }

    fn text(&mut self, text: &str) -> Field<&'a str> {
        self.check_space(text.len()).map(|()| Some(self.0.create_string(text)))
    }

    fn bytes(&mut self, bytes: &[u8]) -> Field<Vector<'a, u8>> {
        self.check_space(bytes.len()).map(|()| Some(self.0.create_vector(bytes)))
    }

    fn texts(&mut self, texts: &[String]) -> Field<Texts<'a>> {
        let items: Result<Vec<_>, _> = texts.iter().filter_map(|text| self.text(text).transpose()).collect();
        Ok(Some(self.0.create_vector(&items?)))
    }

    fn check_space(&self, more: usize) -> Result<(), Error> {
        Error::check_size((self.0.unfinished_data().len() + more) as u64, ENCODED_BYTES_MAX as u64)
    }
}

fn read(message: schema::Message<'_>) -> Result<Message, Error> {
    let text = |field: Option<&str>| field.unwrap_or_default().to_owned();
    let texts = |field: Option<Texts<'_>>| field.into_iter().flatten().map(str::to_owned).collect();
    let bytes = |field: Option<Vector<'_, u8>>| field.map_or_else(Vec::new, |data| data.bytes().to_vec());
    Ok(if let Some(task) = message.body_as_task() {
        Message::Task(Task {
            id: text(task.id()),
            kind: text(task.kind()),
            input: bytes(task.input()),
            capabilities: texts(task.capabilities()),
            deadline_unix_millis: task.deadline_unix_millis(),
        })
    } else if let Some(result) = message.body_as_task_result() {
        let status = STATUSES.iter().find(|pair| pair.1 == result.status());
        Message::TaskResult(TaskResult {
            task_id: text(result.task_id()),
            status: status.map_or(Status::Unknown, |pair| pair.0),
            output: bytes(result.output()),
            error: result.error().map(str::to_owned),
            duration_micros: result.duration_micros(),
        })
    } else if let Some(step) = message.body_as_coordination() {
        Message::Coordination(Coordination {
            sender: text(step.sender()),
            action: text(step.action()),
            topic: text(step.topic()),
            round: step.round(),
            participants: texts(step.participants()),
            data: bytes(step.data()),
        })
    } else if let Some(beat) = message.body_as_heartbeat() {
        Message::Heartbeat(Heartbeat {
            agent: text(beat.agent()),
            sequence: beat.sequence(),
            load: beat.load(),
            active_tasks: beat.active_tasks(),
            sent_unix_millis: beat.sent_unix_millis(),
        })
    } else if let Some(batch) = message.body_as_batch() {
        let messages: Result<_, _> = batch.messages().into_iter().flatten().map(read).collect();
        Message::Batch { messages: messages? }
    } else if let Some(json) = message.body_as_json() {
        Message::Json { value: json.text().unwrap_or("null").parse().map_err(invalid)? }
    } else {
        Message::Unknown
    })
}
