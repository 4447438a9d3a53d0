//! Agents that fail, and their callers.

use crate::support::*;
use ringbolt_client::registry::{Agent, Registration};
use ringbolt_client::*;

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
