//! `ringbolt agents`. The flags serialize directly to the registry's requests.

use crate::failure::{Result, Status, unanswered};
use crate::input::{Payload, duration};
use crate::messaging::{Until, print_reply};
use crate::output::{Output, cell};
use clap::{Args, Subcommand};
use ringbolt_client::{Client, Error};
use serde::Serialize;
use serde_json::{Map, Number, Value, json};

#[derive(Subcommand)]
pub enum Action {
    /// List agents, including unhealthy ones
    #[command(visible_alias = "ls")]
    List(Filter),
    /// Find healthy agents, own zone and least loaded first
    Find {
        #[command(flatten)]
        filter: Filter,
        /// The preferred zone [default: the server's]
        #[arg(long)]
        zone: Option<String>,
        /// Number of agents
        #[arg(long, value_name = "N", default_value = "10")]
        limit: u32,
    },
    /// Show one agent
    Get(Agent),
    /// Print changes
    Watch(Until),
    /// Send a request to the best agent and print its reply
    Call {
        /// The capability
        capability: String,
        #[command(flatten)]
        body: Payload,
    },
    /// Register an agent for --ttl, or until interrupted
    Register(Registration),
    /// Restart an agent's TTL, and report load or health
    Renew {
        #[command(flatten)]
        owner: Owner,
        #[command(flatten)]
        report: Report,
    },
    /// Remove an agent
    Leave(Owner),
}

#[derive(Args, Serialize)]
pub struct Filter {
    /// Capabilities that an agent must all have
    #[arg(value_name = "CAPABILITY", value_delimiter = ',')]
    all: Vec<String>,
    /// An agent must have one of these capabilities
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    any: Option<Vec<String>>,
    /// An agent must have none of these capabilities
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    none: Vec<String>,
    /// Only agents of this name
    #[arg(long)]
    name: Option<String>,
}

#[derive(Args, Serialize)]
pub struct Registration {
    /// The agent's name
    name: String,
    /// The agent's capabilities
    #[arg(value_name = "CAPABILITY", value_delimiter = ',')]
    caps: Vec<String>,
    /// Exit at once; the agent expires unless renewed within this time
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    ttl: Option<f64>,
    /// The agent's zone [default: the server's]
    #[arg(long)]
    zone: Option<String>,
    /// The agent's version
    #[arg(long, value_name = "TEXT")]
    version: Option<String>,
    /// Calls go to $REG.agent.TOKEN.CAPABILITY [default: the id]
    #[arg(long, value_name = "TOKEN")]
    inbox: Option<String>,
    /// A JSON object to store with the agent
    #[arg(long, value_name = "JSON")]
    meta: Option<Map<String, Value>>,
    #[command(flatten)]
    #[serde(flatten)]
    report: Report,
}

#[derive(Args, Serialize)]
pub struct Report {
    /// Current load; lower is preferred
    #[arg(long, value_name = "NUMBER")]
    load: Option<Number>,
    /// Whether the agent takes work
    #[arg(long, value_name = "BOOL")]
    healthy: Option<bool>,
}

#[derive(Args)]
pub struct Agent {
    /// The agent's id
    #[arg(value_parser = agent_id)]
    id: String,
}

#[derive(Args)]
pub struct Owner {
    #[command(flatten)]
    agent: Agent,
    /// The lease that `register` printed
    #[arg(long, value_name = "SECRET")]
    lease: String,
}

fn seconds(text: &str) -> std::result::Result<f64, &'static str> {
    duration(text).map(|time| time.as_secs_f64())
}

fn agent_id(text: &str) -> std::result::Result<String, &'static str> {
    let is_token = !text.is_empty() && !text.contains(['.', ' ']);
    is_token.then(|| text.to_owned()).ok_or("expected an id as `agents list` prints it")
}

impl Action {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        match self {
            Self::List(filter) => {
                let mut query = json!(filter);
                (query["pick"], query["health"]) = (json!("all"), json!("any"));
                find(query, client, out).await
            }
            Self::Find { filter, zone, limit } => {
                let mut query = json!(filter);
                (query["zone"], query["limit"]) = (json!(zone), json!(limit));
                find(query, client, out).await
            }
            Self::Get(Agent { id }) => out.fields(&ask(client, &format!("get.{id}"), json!({})).await?),
            Self::Watch(until) => watch(&until, client, out).await,
            Self::Call { capability, body } => {
                let reply = client.request(format!("$REG.call.{capability}"), body.read(client, out)?).await;
                let nobody = format!("no healthy agent takes calls for {capability}");
                print_reply(&reply.map_err(|error| unanswered(error, nobody))?, out)
            }
            Self::Register(registration) => {
                out.fields(&ask(client, "register", json!(registration)).await?)?;
                if registration.ttl.is_some() {
                    return Ok(());
                }
                while client.next_event().await.is_some() {}
                Err(Status::Connection.because("the connection was lost, which ends the registration"))
            }
            Self::Renew { owner: Owner { agent, lease }, report: Report { load, healthy } } => {
                let body = json!({ "lease": lease, "load": load, "healthy": healthy });
                out.line(&ask(client, &format!("renew.{}", agent.id), body).await?, "Renewed")
            }
            Self::Leave(Owner { agent, lease }) => {
                let body = json!({ "lease": lease });
                out.line(&ask(client, &format!("leave.{}", agent.id), body).await?, "Removed")
            }
        }
    }
}

async fn find(mut query: Value, client: &Client, out: Output) -> Result {
    let mut agents = Vec::new();
    loop {
        let page = ask(client, "find", query.clone()).await?;
        agents.extend(page["agents"].as_array().into_iter().flatten().cloned());
        if page["cursor"].as_u64() <= query["cursor"].as_u64() {
            if page["stale"] == true {
                out.note("The server's copy of a peer's agents is outdated or incomplete");
            }
            return out.table(&["/id", "/name", "/zone", "/load", "/healthy", "/caps"], &agents);
        }
        query["cursor"] = page["cursor"].clone();
    }
}

async fn watch(until: &Until, client: &Client, out: Output) -> Result {
    let (events, mut seen) = (client.subscribe("$EVENTS.agent.*").await?, 0);
    client.flush().await?;
    out.note("Listening on the registry");
    while let Some(message) = until.next(seen, client, events.next()).await? {
        let Ok(event) = serde_json::from_slice::<Value>(&message.ok_or(Error::Closed)??.payload) else {
            out.note("Skipped an event that is not JSON");
            continue;
        };
        let agent = &event["agent"];
        let words = [&event["event"], &agent["id"], &agent["name"], &agent["caps"], &event["reason"]];
        out.line(&event, words.map(cell).join(" "))?;
        seen += 1;
    }
    Ok(())
}

async fn ask(client: &Client, operation: &str, mut body: Value) -> Result<Value> {
    body.as_object_mut().expect("requests are objects").retain(|_, value| !value.is_null());
    let subject = format!("$REG.{operation}");
    let reply = match client.request(&subject, body.to_string()).await {
        Err(Error::NoResponders) => {
            return Err(Status::Failed.because("no registry answers: check the server's `registry` setting"));
        }
        reply => reply?,
    };
    let reply: Value = serde_json::from_slice(&reply.payload)
        .map_err(|_| Status::Failed.because(format!("another program has answered on {subject}")))?;
    let status = match reply["error"]["code"].as_u64() {
        None => return Ok(reply),
        Some(400) => Status::Usage,
        Some(404) => Status::NotFound,
        Some(_) => Status::Failed,
    };
    Err(status.because(cell(&reply["error"]["description"])))
}
