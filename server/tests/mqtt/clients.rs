//! paho-mqtt, MQTT.js and Mosquitto's programs, unchanged.

use super::{start, v5};
use crate::exposure::peers::Authority;
use crate::harness::mqtt::Mqtt;
use crate::harness::server::Server;
use ringbolt_needs::needs;
use ringbolt_testkit::{node, python, tool};
use std::process::Command;

fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the client runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Runs a script with a URL and a CA file, on each transport.
fn run_flows(interpreter: fn() -> Command, script: &str) {
    let files = Authority::new();
    let (certificate, websocket) = (files.path("localhost"), ["--websocket", "127.0.0.1:0"]);
    let tls = ["--tls-cert-file", &certificate, "--tls-key-file", &certificate];
    let (plain, secured) = (start(&websocket), start(&[&websocket[..], &tls].concat()));
    let of = |server: &Server| [server.mqtt(), format!("{}/mqtt", server.websocket)];
    for (scheme, address) in ["mqtt", "ws", "mqtts", "wss"].iter().zip([of(&plain), of(&secured)].concat()) {
        let mut command = interpreter();
        command.arg(format!("{}/mqtt/{script}", env!("CARGO_MANIFEST_DIR")));
        command.args([format!("{scheme}://{}", address.replace("127.0.0.1", "localhost")), files.path("ca")]);
        assert_eq!(output_of(&mut command), "passed 4\npassed 5\n");
    }
}

#[needs(python)]
#[test]
fn paho_mqtt_works_unchanged() {
    run_flows(python, "flows.py");
}

#[needs(node)]
#[test]
fn mqtt_js_works_unchanged() {
    run_flows(node, "flows.cjs");
}

#[needs(mosquitto_pub, mosquitto_sub)]
#[test]
fn the_programs_of_mosquitto_work_unchanged() {
    let (publish, subscribe) = (tool("mosquitto_pub"), tool("mosquitto_sub"));
    let server = start(&[]);
    let address = server.mqtt();
    let (host, port) = address.split_once(':').unwrap();
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let run = |program, flags: &str| {
            let mut command = Command::new(program);
            output_of(
                command
                    .args(["-h", host, "-p", port, "-V", version])
                    .args(flags.replace("ID", version).split(' ')),
            )
        };
        run(&subscribe, "-c -i ID -q 2 -t ID/+ -E");
        run(&publish, "-q 1 -t ID/a -m one");
        run(&publish, "-q 2 -t ID/b -m two -r");
        let queued = run(&subscribe, "-c -i ID -q 2 -t other -C 2 -W 30 -F %q,%t,%p");
        assert_eq!(queued, format!("1,{version}/a,one\n2,{version}/b,two\n"));
        assert_eq!(run(&subscribe, "-t ID/# -C 1 -W 30 -F %r,%p"), "1,two\n");
        let mut live = Mqtt::connect(&address, v5(""));
        live.listen("live", 0);
        run(&publish, "-t live -m three");
        assert_eq!(live.payloads(1), ["three"]);
    }
}
