//! `ringbolt-server dlq`: the dead letters of a running server, over its admin address.

use super::words::{EXIT_HOST, complain, say};
use crate::config::Role;
use crate::config::{AdminToken, Config, Listener};
use crate::io::admin::local_socket;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use ringbolt_protocol::headers::one_line;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

/// Timeout for connecting and for each read.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
const HEADERS_MAX: usize = 16;

pub fn command() -> Command {
    let id = || Arg::new("id").value_name("ID").help("ID of a dead letter, as shown by `dlq list`");
    let some = |name: &'static str, about: &'static str| {
        let all = Arg::new("all").long("all").action(ArgAction::SetTrue).help("All dead letters");
        let one = ArgGroup::new("which").args(["id", "all"]).required(true);
        Command::new(name).about(about).arg(id()).arg(all).group(one)
    };
    Command::new("dlq")
        .about("List, replay or purge a running server's dead letters")
        .after_help("Run on the server's host as root, as the server's user, or with --admin-token-file.")
        .subcommand_required(true)
        .subcommand(Command::new("list").about("List dead letters, oldest first within each shard"))
        .subcommand(
            Command::new("show")
                .about("Show a dead letter with its headers and payload")
                .arg(id().required(true)),
        )
        .subcommand(some("replay", "Publish dead letters again; any without a subscriber are kept"))
        .subcommand(some("purge", "Delete dead letters"))
}

pub fn main(matches: &ArgMatches, config: &Config) -> ExitCode {
    let Some((name, matches)) = matches.subcommand().and_then(|(_, below)| below.subcommand()) else {
        unreachable!("clap wants one of them");
    };
    match run(name, matches, config) {
        Ok(text) => say(&text),
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}

fn run(name: &str, matches: &ArgMatches, config: &Config) -> Result<String, String> {
    let which = || match matches.get_one::<String>("id") {
        Some(id) => format!("id={id}"),
        None => "all=1".to_owned(),
    };
    match name {
        "list" => ask(config, "GET", "/dead-letters").map(|letters| list(&letters)),
        "show" => ask(config, "GET", &format!("/dead-letters?{}", which())).map(|letter| show(&letter)),
        _ => {
            let answer = ask(config, "POST", &format!("/dead-letters/{name}?{}", which()))?;
            if let Some(id) = matches.get_one::<String>("id").filter(|_| answer["count"] == 0) {
                match ask(config, "GET", &format!("/dead-letters?id={id}")) {
                    Ok(_) if name == "replay" => {
                        complain(format_args!(
                            "dead letter {id} was kept: no subscriber or stream accepted it"
                        ));
                    }
                    Ok(_) => complain(format_args!("dead letter {id} could not be deleted")),
                    Err(error) => complain(format_args!("{error}; `dlq list` shows the IDs")),
                }
            }
            let word = if name == "replay" { "replayed" } else { "purged" };
            Ok(format!("{} {word}\n", answer["count"]))
        }
    }
}

/// The local socket of the server at that address, if it is on this host.
pub(super) fn connect_locally(address: SocketAddr) -> Option<UnixStream> {
    let everywhere = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let hosts =
        [address.ip()].into_iter().chain(everywhere.into_iter().filter(|_| address.ip().is_loopback()));
    let mut names = hosts.flat_map(|host| local_socket(SocketAddr::new(host, address.port())));
    names.find_map(|name| UnixStream::connect_addr(&name).ok().filter(|stream| is_of_server(stream, address)))
}

/// Anyone may take the name of a local socket: its other end must be of a user who listens at that address.
fn is_of_server(stream: &UnixStream, address: SocketAddr) -> bool {
    const LISTEN: &str = "0A";
    let Ok(peer) = rustix::net::sockopt::socket_peercred(stream) else { return false };
    let (port, user) = (format!(":{:04X}", address.port()), peer.uid.as_raw().to_string());
    let is_its = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, own, _, LISTEN, _, _, _, uid, ..] if own.ends_with(&port) && uid == user)
    };
    let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(std::fs::read_to_string);
    let is_here = UdpSocket::bind((address.ip(), 0)).is_ok();
    is_here && tables.any(|table| table.lines().any(is_its))
}

fn converse(mut stream: impl Read + Write, head: &str) -> io::Result<Vec<u8>> {
    stream.write_all(format!("{head}Ringbolt-Admin: dlq\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map(|_| answer)
}

/// The answer to the first lines of a request: by the local socket, or over TCP with the token.
fn exchange(config: &Config, address: SocketAddr, mut head: String) -> Result<Vec<u8>, String> {
    let failed = |error: io::Error| format!("{address}: {error}: is the server running there?");
    if let Some(stream) = connect_locally(address) {
        stream.set_read_timeout(Some(ANSWER_TIME_MAX)).map_err(failed)?;
        match converse(stream, &head) {
            // The local socket disconnects users other than root and the server's own.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {}
            answer => return answer.map_err(failed),
        }
    }
    if !address.ip().is_loopback() || config.tls.contains_key(&Listener::Admin) {
        let cure = "run this on the server's host as root or its user, or use /dead-letters with curl";
        return Err(format!("{address}: dlq has no TLS support and sends no token to other hosts: {cure}"));
    }
    if let Some(token) = &config.security.admin.tokens[Role::Operator as usize] {
        head += &format!("Authorization: Bearer {}\r\n", *AdminToken::read(&token.file)?);
    }
    let stream = TcpStream::connect_timeout(&address, ANSWER_TIME_MAX).map_err(failed)?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX)).map_err(failed)?;
    converse(stream, &head).map_err(failed)
}

fn ask(config: &Config, method: &str, target: &str) -> Result<Value, String> {
    let address = config.admin.ok_or("the admin listener is off: give its address with --admin")?;
    if target.bytes().any(|byte| byte <= b' ' || byte >= 0x7f) {
        return Err("invalid dead letter ID: use an ID shown by `dlq list`".to_owned());
    }
    let head = format!("{method} {target} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 0\r\n");
    let answer = exchange(config, address, head)?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = response.parse(&answer) else {
        return Err(format!("{address} did not answer with HTTP: check that --admin is the admin address"));
    };
    let body = &answer[head_bytes..];
    match response.code {
        Some(200) => serde_json::from_slice(body).map_err(|error| format!("{address}: {error}")),
        _ => Err(String::from_utf8_lossy(body).trim_end().to_owned()),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Like [`text`], without control characters: subjects and errors come from clients.
fn line(value: &Value) -> String {
    one_line(&text(value)).into_owned()
}

fn list(letters: &Value) -> String {
    let mut table = format!(
        "{:<12} {:<10} {:>10} {:>8}  {:<30}  subject\n",
        "id", "reason", "deliveries", "bytes", "failed"
    );
    for letter in letters.as_array().into_iter().flatten() {
        let field = |name: &str| line(&letter[name]);
        table += &format!(
            "{:<12} {:<10} {:>10} {:>8}  {:<30}  {}\n",
            field("id"),
            field("reason"),
            field("deliveries"),
            field("bytes"),
            field("buried"),
            field("subject")
        );
    }
    table
}

fn show(letter: &Value) -> String {
    let mut told = String::new();
    for name in [
        "id",
        "reason",
        "class",
        "subject",
        "account",
        "deliveries",
        "accepted",
        "delivered",
        "buried",
        "error",
        "reply",
    ] {
        let label = if name == "buried" { "failed" } else { name };
        told += &format!("{label:<10}  {}\n", line(&letter[name]));
    }
    told += &format!("\n{}", text(&letter["headers"]));
    let payload = STANDARD.decode(text(&letter["payload_base64"])).unwrap_or_default();
    told += &String::from_utf8_lossy(&payload);
    if !told.ends_with('\n') {
        told.push('\n');
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn control_characters_from_clients_are_not_printed() {
        let letter = json!({ "subject": "a\u{1b}[2J\u{9b}b\rc", "error": "no\nid  0-1", "headers": "" });
        for told in [list(&json!([letter])), show(&letter)] {
            assert!(told.contains("a [2J b c\n"), "{told}");
            assert!(!told.chars().any(|letter| letter.is_control() && letter != '\n'), "{told:?}");
        }
        assert!(show(&letter).contains("error       no id  0-1\n"));
    }
}
