//! WebSocket through the real server, and beside nats-server where `RINGBOLT_NATS_SERVER` names one.

mod answers;
mod browser;
mod compression;
mod frames;
mod hostile;
mod native;
mod people;
mod requests;
mod servers;
