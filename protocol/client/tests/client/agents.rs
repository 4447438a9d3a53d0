//! Agents and their callers, and the scenarios of agents that all languages share.

use crate::support::*;
use ringbolt_client::registry::{Agent, Registration};
use ringbolt_client::tasks::Failure;
use ringbolt_client::*;
use serde_json::{Value, json};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

fn register(client: &Client, capability: &str) -> Agent {
    let registration = Registration { name: "a".into(), caps: vec![capability.into()], ..Default::default() };
    client.registry().register(registration).done()
}

#[test]
fn error_of_an_agent_is_the_error_of_its_call() {
    let server = start(&[]);
    let client = client_of(&server.native);
    let agent = register(&client, "a");
    let (code, text) = ("Nats-Service-Error-Code: 400\r\n", "Nats-Service-Error: no\r\n");
    for (lines, code, text) in
        [([code, text], 400, "no"), (["", text], 500, "no"), ([code, ""], 400, "the call failed")]
    {
        let headers = Headers::from_bytes(format!("NATS/1.0\r\n{}\r\n", lines.concat()).as_bytes());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                client.send(next(agent.calls()).view().response(b"").unwrap().headers(&headers)).done()
            });
            let expected = Error::Api { code, error_code: 0, description: text.into() };
            assert_eq!(client.registry().call("a", "").error(), expected);
        });
    }
}

#[test]
fn agents_play_the_shared_scenarios() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios/agents/rules.json");
    let scenarios: Vec<Value> = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert!(!scenarios.is_empty());
    scenarios.iter().for_each(play);
}

/// Ends the agent's thread, also if the scenario fails.
struct Ending<'a>(&'a Client, &'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.1.store(true, SeqCst);
        self.0.abort().ok();
    }
}

fn play(scenario: &Value) {
    println!("{}", scenario["rule"]);
    let mut server = start(&[]);
    let client = &client_of(&server.native);
    let (agent, registry) = (register(client, "scenario"), client.registry());
    let (started, is_released) = (&Mutex::new(Vec::new()), &AtomicBool::new(false));
    let watch = registry.watch().done();
    let handler = |call: Message| async move {
        let input = String::from_utf8(call.payload.to_vec()).unwrap();
        started.lock().unwrap().push(input.clone());
        while input == "hold" && !is_released.load(SeqCst) {
            client.sleep(Duration::from_millis(5)).await;
        }
        match &*input {
            "throw" => Err(Failure::retry("out of\norder")),
            "reject" => Err(Failure::reject("bad input")),
            "large" => Ok(vec![0; 20_000_000].into()),
            _ => Ok(call.payload),
        }
    };
    std::thread::scope(|scope| {
        let _ending = Ending(client, is_released);
        scope.spawn(|| agent.run(scenario["concurrency"].as_u64().unwrap() as usize, handler).done());
        for step in scenario["steps"].as_array().unwrap() {
            let text = |name: &str| step[name].as_str().unwrap();
            let time = |name: &str| step[name].as_u64().map(Duration::from_millis);
            match text("do") {
                "call" => assert_eq!(registry.call("scenario", text("input")).done().payload, text("input")),
                "fail" => match registry.call("scenario", text("input")).error() {
                    Error::Api { code, description, .. } => {
                        assert!(step["code"] == code && description.contains(text("text")), "{description}");
                    }
                    error => panic!("{error}"),
                },
                "send" => {
                    let priority = match text("priority") {
                        "critical" => Priority::Critical,
                        "normal" => Priority::Normal,
                        "background" => Priority::Background,
                        other => panic!("unknown priority {other}"),
                    };
                    let call =
                        Publish::new("$REG.call.scenario", text("input").as_bytes()).priority(priority);
                    client
                        .send(time("deadline").map_or(call, |time| call.deadline(SystemTime::now() + time)))
                        .done();
                    registry.list().done();
                }
                "started" => {
                    eventually(|| started.lock().unwrap().len() >= step["inputs"].as_array().unwrap().len());
                    assert_eq!(json!(*started.lock().unwrap()), step["inputs"]);
                }
                "release" => is_released.store(true, SeqCst),
                "sleep" => std::thread::sleep(time("time").unwrap()),
                "restart" => server.restart(),
                "watch" => assert_eq!(watch.next().done().event, text("event")),
                other => panic!("unknown step {other}"),
            }
        }
    });
}
