//! What a file comes to, as clients see it: who is let in, what each may say and hears of the others, and
//! which limits hold.

use super::server::{Claim, Client, Server};
use std::path::Path;
use std::process::Command;

/// Clients that come at once, and subscriptions of one.
const MANY: usize = 12;
/// The most that ringbolt can be told.
const PAYLOAD_BYTES_MAX: u64 = 64 << 20;

/// How a server is started, and with which file.
pub type Start<'a> = (&'a dyn Fn() -> Command, &'a Path);

/// How many of these clients are let in, or what differs. `subjects` are those that each publishes and
/// subscribes to.
pub fn compare(
    theirs: Start<'_>,
    ours: Start<'_>,
    claims: &[Claim],
    subjects: &[String],
) -> Result<usize, String> {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let start = |(command, file): Start<'_>| Server::start(command(), file, folder.path());
    let (their_first, our_first) = match (start(theirs), start(ours)) {
        (Ok(theirs), Ok(ours)) => (theirs, ours),
        (Err(_), Err(_)) => return Ok(0),
        (theirs, ours) => {
            let (theirs, ours) = (theirs.err(), ours.err());
            return Err(format!("ends with nats-server: {theirs:?}, with ringbolt: {ours:?}"));
        }
    };
    let again = |how| start(how).expect("it started before");
    let (their_lines, let_in) = effects(their_first, &|| again(theirs), claims, subjects);
    let (our_lines, _) = effects(our_first, &|| again(ours), claims, subjects);
    if their_lines == our_lines {
        return Ok(let_in);
    }
    let only = |whose: &str, lines: &[String], others: &[String]| -> String {
        lines.iter().filter(|line| !others.contains(line)).map(|line| format!("{whose}: {line}\n")).collect()
    };
    Err(only("nats-server", &their_lines, &our_lines) + &only("ringbolt   ", &our_lines, &their_lines))
}

/// Each effect on a line of its own, and how many are let in.
fn effects(
    server: Server,
    again: &dyn Fn() -> Server,
    claims: &[Claim],
    subjects: &[String],
) -> (Vec<String>, usize) {
    if !server.has_room() {
        return (vec!["there is room for nobody".to_owned()], 0);
    }
    let let_in: Vec<&Claim> = claims.iter().filter(|claim| server.join(claim).is_some()).collect();
    let mut lines = vec![format!("let in: {let_in:?}")];
    drop(server);
    // A new one: it counts nobody who is on its way out.
    let server = again();
    let mut clients: Vec<(&Claim, Client)> =
        let_in.iter().filter_map(|claim| Some((*claim, server.knock(claim)?))).collect();
    lines.extend(traffic(&mut clients, subjects));
    if let Some(first) = let_in.first() {
        let crowd: Vec<Client> = (clients.len()..MANY).filter_map(|_| server.knock(first)).collect();
        lines.push(format!("{} are let in at once", clients.len() + crowd.len()));
        drop((clients, crowd));
        lines.extend(limits(&server, first));
    }
    (lines, let_in.len())
}

/// Everyone subscribes to every subject, and then publishes to each.
fn traffic(clients: &mut [(&Claim, Client)], subjects: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    let subscribe = subjects.iter().enumerate().map(|(sid, subject)| format!("SUB {subject} {sid}\r\n"));
    let subscribe: String = subscribe.collect();
    for (claim, client) in &mut *clients {
        lines.extend(client.ask(&subscribe).lines().map(|line| format!("{claim:?} subscribes: {line}")));
    }
    let publish: String = subjects.iter().map(|subject| format!("PUB {subject} 0\r\n\r\n")).collect();
    for publisher in 0..clients.len() {
        let who = clients[publisher].0.clone();
        let own = clients[publisher].1.ask(&publish);
        for (place, (claim, client)) in clients.iter_mut().enumerate() {
            let heard = if place == publisher { own.clone() } else { client.ask("") };
            let mut heard: Vec<&str> = heard.lines().filter(|line| !line.is_empty()).collect();
            // Which subscription gets a message first is chance.
            heard.sort_unstable();
            lines.extend(heard.iter().map(|line| format!("{who:?} publishes, {claim:?} hears: {line}")));
        }
    }
    lines
}

fn limits(server: &Server, claim: &Claim) -> Vec<String> {
    let join = || server.join(claim).expect("it was let in before");
    let stays = |words: &str| join().ask(words).ends_with("PONG\r\n");
    // Less than 0 is none, and there is one here all the same.
    let payload = join().info["max_payload"].as_u64().unwrap_or(PAYLOAD_BYTES_MAX).min(PAYLOAD_BYTES_MAX);
    let mut lines = vec![format!("max_payload is {payload}")];
    if payload < PAYLOAD_BYTES_MAX {
        lines.push(format!("one more byte: {}", stays(&format!("PUB x {}\r\n", payload + 1))));
    }
    for letters in [100, 500, 2000, 5000, 30_000] {
        lines.push(format!("a line of {letters}: {}", stays(&format!("SUB {} 1\r\n", "x".repeat(letters)))));
    }
    for tokens in [2, 12, 200] {
        let refused =
            join().ask(&format!("SUB {}x 1\r\n", "x.".repeat(tokens - 1))).contains("too many tokens");
        lines.push(format!("{tokens} tokens are too many: {refused}"));
    }
    let subscriptions: String = (0..MANY).map(|sid| format!("SUB many.{sid} {sid}\r\n")).collect();
    let refused = join().ask(&subscriptions).matches("maximum subscriptions exceeded").count();
    lines.push(format!("of {MANY} subscriptions {refused} are refused"));
    lines
}
