//! Two servers are told the same, step by step. A step is a line:
//!
//! - `api CALL payload`: a request to `$JS.API.CALL`;
//! - `ask SUBJECT Name: value|Name: value|payload`: a request that is answered;
//! - `say SUBJECT payload`: one that need not be; `tell`: without a reply subject;
//! - `pull INBOX SUBJECT payload`: one with an inbox of its own;
//! - `sub SUBJECT [GROUP]`, `unsub SUBJECT`; `wait MILLISECONDS`;
//! - `flow [Name: value|]`: the last request of flow control is answered;
//! - `mark`: from here on `MARK` is the time of this step.

use super::known::Known;
use super::replicated::{as_standalone, extra_rest, with_replicas};
use super::view::{Difference, difference, view};
use crate::harness::server::Server;
use crate::streams::wire::{INBOX, Nats};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub struct Play {
    clients: [Nats; 2],
    /// How long servers are left alone after a step: nats-server does much after it has answered.
    rest: Duration,
    mark: jiff::Timestamp,
    /// Where flow control last asked for an answer.
    flow: [String; 2],
    pub known: Known,
}

impl Play {
    /// In the account of this user, which is emptied first.
    pub fn new(servers: [&Server; 2], is_replicated: bool, user: &str, rest: Duration) -> Play {
        let clients = servers.map(|server| {
            let mut client = Nats::connect(server, user);
            for name in ["M", "S", "T"] {
                client.api(&format!("STREAM.DELETE.{name}"), "");
            }
            client.drain();
            assert_eq!(client.api("STREAM.NAMES", "")["total"], 0);
            client
        });
        Play {
            clients,
            rest,
            mark: jiff::Timestamp::now(),
            flow: Default::default(),
            known: Known::new(is_replicated),
        }
    }

    /// What both have sent to each subscription, in order.
    pub fn step(&mut self, step: &str) -> Result<Value, Difference> {
        let step = step.replace("MARK", &self.mark.to_string());
        let (verb, words) = split(&step);
        match verb {
            "mark" => self.mark = jiff::Timestamp::now(),
            "flow" => self.clients.iter_mut().zip(&self.flow).for_each(|(client, to)| {
                send(client, "", &format!("{to} {words}"));
            }),
            "wait" => std::thread::sleep(Duration::from_millis(words.parse().expect("milliseconds"))),
            "api" if self.known.is_replicated => {
                act(&mut self.clients[0], verb, &with_replicas(words));
                act(&mut self.clients[1], verb, words);
            }
            _ => self.clients.iter_mut().for_each(|client| act(client, verb, words)),
        }
        if self.known.is_replicated {
            std::thread::sleep(extra_rest(&step, self.rest));
        }
        let mut heard = [json!({}), json!({})];
        self.listen(matches!(verb, "api" | "ask"), &mut heard);
        let limit = Instant::now() + self.rest * 12;
        loop {
            let is_late = Instant::now() > limit;
            std::thread::sleep(self.rest);
            self.listen(false, &mut heard);
            if self.known.is_replicated {
                heard.iter_mut().for_each(|heard| as_standalone(&step, heard));
            }
            self.known.learn(&step, &heard[1]);
            let [ours, theirs] = self.known.pardon(&step, heard.clone());
            match difference(&ours, &theirs) {
                None => return Ok(heard[0].take()),
                Some(difference) if is_late => return Err(difference),
                Some(_) => {}
            }
        }
    }

    fn listen(&mut self, for_answer: bool, heard: &mut [Value; 2]) {
        for (side, client) in self.clients.iter_mut().enumerate() {
            for message in if for_answer { vec![client.message(INBOX)] } else { client.drain() } {
                match &mut heard[side][&message.sid] {
                    Value::Array(list) => list.push(view(&message)),
                    nothing => *nothing = json!([view(&message)]),
                }
                if message.reply.starts_with("$JS.FC.") {
                    self.flow[side] = message.reply;
                }
            }
        }
    }
}

fn split(words: &str) -> (&str, &str) {
    words.split_once(' ').unwrap_or((words, ""))
}

fn act(client: &mut Nats, verb: &str, words: &str) {
    let (first, rest) = split(words);
    match verb {
        "api" => send(client, INBOX, &format!("$JS.API.{words}")),
        "ask" | "say" => send(client, INBOX, words),
        "tell" => send(client, "", words),
        "pull" => {
            client.subscribe(first);
            send(client, first, rest);
        }
        "sub" => client.subscribe(words),
        "unsub" => client.say(&format!("UNSUB {first}\r\n")),
        _ => panic!("{verb} is no step"),
    }
}

fn send(client: &mut Nats, reply: &str, words: &str) {
    let (subject, rest) = split(words);
    let mut headers: Vec<&str> = rest.split('|').collect();
    let payload = headers.pop().unwrap_or_default();
    client.publish(subject, reply, &headers, payload);
}
