//! The connections to the server. They open on demand, so an outage fails a call and not the program.

use crate::allowed::Allowed;
use crate::answers::Answers;
use crate::keys::Keys;
use ringbolt_cli::admin::{Admin, AdminFlags};
use ringbolt_cli::connection::Flags;
use ringbolt_cli::failure::{Result, Status};
use ringbolt_cli::output::Output;
use ringbolt_client::{Client, ConnectOptions};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// For the unread messages of each subscription.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;

pub struct Bus {
    pub allowed: Allowed,
    pub admin: Admin,
    pub answers: Arc<Answers>,
    pub keys: Keys,
    pub timeout: Duration,
    server: String,
    options: ConnectOptions,
    client: Mutex<Option<Client>>,
}

impl Bus {
    pub fn new(allowed: Allowed, admin: &AdminFlags, flags: Flags) -> Result<Bus> {
        let admin = admin.client(flags.timeout)?;
        if !allowed.allow_replay.is_empty() && !admin.has_credentials {
            return Err(Status::Usage.because("--allow-replay needs --admin-token-file or --admin-cert"));
        }
        // Without reconnects, a message is never sent after its call has reported a failure.
        let options = flags
            .options()?
            .name("ringbolt-mcp")
            .max_reconnects(0)
            .receive_buffer_bytes(RECEIVE_BUFFER_BYTES);
        Ok(Bus {
            allowed,
            admin,
            answers: Arc::new(Answers::new()),
            keys: Keys::default(),
            timeout: flags.timeout,
            server: flags.server,
            options,
            client: Mutex::default(),
        })
    }

    pub async fn client(&self) -> Result<Client> {
        let mut kept = self.client.lock().await;
        match kept.as_ref().filter(|client| client.is_connected()) {
            Some(client) => Ok(client.clone()),
            None => Ok(kept.insert(self.connect().await?).clone()),
        }
    }

    /// A connection that no other call shares.
    pub async fn connect(&self) -> Result<Client> {
        Ok(self.options.clone().connect(&self.server).await?)
    }

    pub async fn http(&self, method: &'static str, path: &str, query: Value) -> Result<Value> {
        let (admin, path) = (self.admin.clone(), path.to_owned());
        let response = tokio::task::spawn_blocking(move || admin.request(method, &path, &query)).await;
        response.map_err(|error| Status::Failed.because(error))?
    }
}

/// Writes a line to standard error, which hosts keep as the log.
pub fn log(text: &str) {
    Output { json: false }.note(format!("ringbolt-mcp: {text}"));
}
