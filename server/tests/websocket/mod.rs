//! WebSocket through the real server, and beside nats-server.

mod answers;
mod browser;
mod compression;
mod frames;
mod hostile;
mod native;
mod people;
mod requests;
mod servers;
