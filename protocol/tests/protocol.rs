//! All integration tests of the crate, in one executable.

mod checks;
mod document;
mod encoding;
mod golden;
mod mqtt;
mod nats;
mod nats_client;
mod nats_link;
mod notices;
mod properties;
mod proxy;
mod released_api;
mod s2;
mod schema;
mod split;
mod subjects;
mod vectors;
mod websocket;
