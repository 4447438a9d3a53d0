//! The hosting of clustered streams in real processes: TLS, other kinds of peers and clients, and monitoring.

use super::jetstream::use_streams;
use super::support::{Certificates, LISTEN, RINGBOLT};
use crate::harness::cluster::{Kind, Node, await_interest, cluster_block};
use crate::harness::http;
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::{await_some, program, scratch};
use crate::identity::mint::{Creds, Operator};
use ringbolt_needs::{needs, on_both_servers};
use ringbolt_protocol::native::control::{Control, Stream};
use ringbolt_protocol::native::streams::{Operation, StreamAnswer, StreamRequest};
use serde_json::{Value, json};

const ACCOUNTS: &str = "
    accounts { A { jetstream: on, users: [{user: a, pass: a}] }, SYS { users: [{user: sys, pass: sys}] } }
    system_account: SYS\n";

/// The options go inside the `cluster` block, inside the `ringbolt` block and at the top level.
fn start([cluster, own, top]: [&str; 3]) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for zone in 0..3 {
        let file = format!(
            "{}jetstream {{ store_dir: store, domain: d }}\nserver_tags: [\"AZ:{zone}\"]\n{top}
             ringbolt {{ cluster_election_timeout: \"1s\", ports_file: ports\n{own} }}",
            cluster_block(nodes.first().as_slice(), cluster)
        );
        nodes.push(Node::start(RINGBOLT, &file));
    }
    for node in &nodes {
        await_some("three voters", || {
            let status = node.page("/cluster");
            let is_up = |node: &&Value| node["voter"] == true && node["online"] == true;
            let is_complete = status["nodes"].as_array()?.iter().filter(is_up).count() == 3;
            (is_complete && http::get(&node.admin, "/healthz").status == 200).then_some(())
        });
    }
    nodes
}

/// Creates the stream `S`, and returns a node that does not lead it.
fn create<'n>(nodes: &'n [Node], user: &str) -> &'n Node {
    let info = Nats::connect(&nodes[0], user).api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#);
    assert!(info["error"].is_null(), "{info}");
    let follower = nodes.iter().find(|node| info["cluster"]["leader"] != node.name).expect("a follower");
    await_some("the stream", || {
        Nats::connect(follower, user).api("STREAM.INFO.S", "").get("config").cloned()
    });
    follower
}

fn run(node: &Node, arguments: &str) -> String {
    let mut command = program();
    command.current_dir(&node.folder).args(arguments.split(' ')).args(["--admin", &node.admin]);
    let output = command.output().expect("the command runs");
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into()
}

#[test]
fn snapshots_are_restored_through_each_node_and_every_replica_erases() {
    use crate::streams::snapshots::{describe, populate, restore, snapshot};
    let nodes = start([""; 3]);
    let mut client = Nats::connect(&nodes[0], "");
    populate(&mut client);
    let (expected, mut saved) = (describe(&mut client), snapshot(&mut client, "T"));
    for (node, replicas) in nodes.iter().zip([1, 3, 3]) {
        client = Nats::connect(node, "");
        assert_eq!(client.api("STREAM.DELETE.T", "")["success"], true);
        saved.0["config"]["num_replicas"] = replicas.into();
        assert_eq!(restore(&mut client, &(saved.0.clone(), vec![1; 99]))["error"]["err_code"], 10062);
        let info = restore(&mut client, &saved);
        assert_eq!(info["config"]["num_replicas"], replicas, "{info}");
        assert_eq!(describe(&mut client), expected);
        saved = snapshot(&mut client, "T");
    }
    assert_eq!(client.request("t.new", "confidential").json()["seq"], 41);
    assert_eq!(client.api("STREAM.MSG.DELETE.T", r#"{"seq":41}"#)["success"], true);
    for node in &nodes {
        crate::streams::encryption::await_absence(&node.folder.path().join("store"), "confidential");
    }
}

#[test]
fn large_messages_and_flow_control_cross_authenticated_tls_channels() {
    let certificates = Certificates::new();
    let options = certificates.block("") + "\nauthorization { user: u, password: p, timeout: 20 }";
    let mut nodes = start([&options, "", "max_payload: 4MB"]);
    let (mut client, payload) = (Nats::connect(create(&nodes, ""), ""), "x".repeat(3 << 20));
    for sequence in 1..=3 {
        let answer: Value = serde_json::from_slice(&client.request("S", &payload).payload).expect("JSON");
        assert_eq!(answer["seq"], sequence, "{answer}");
    }
    client.subscribe("push");
    let config =
        json!({ "deliver_subject": "push", "flow_control": true, "idle_heartbeat": 5_000_000_000u64 });
    client.api("CONSUMER.CREATE.S", &json!({ "stream_name": "S", "config": config }).to_string());
    let (mut received, mut answered) = (0, 0);
    while received < 3 {
        let message = client.message("push");
        received += usize::from(message.payload == payload.as_bytes());
        if message.reply.starts_with("$JS.FC.") {
            client.publish(&message.reply, "", &[], "");
            answered += 1;
        }
    }
    assert!(answered > 0);
    drop(client);
    for node in &mut nodes {
        node.signal("INT");
        assert!(node.await_exit().success() && !node.log().contains("timed out: closing"));
    }
    let alone = RINGBOLT
        .command()
        .current_dir(&nodes[0].folder)
        .args(["-js", "-sd", "store", "-a", "127.0.0.1", "-p", "-1"])
        .output()
        .expect("it runs");
    assert!(String::from_utf8_lossy(&alone.stderr).contains("belongs to a cluster"), "{alone:?}");
    let file =
        format!("server_name: clone\n{LISTEN}\njetstream {{ store_dir: store }}\n{}", cluster_block(&[], ""));
    std::fs::write(nodes[0].folder.path().join("clone.conf"), file).expect("it is written");
    let clone = RINGBOLT
        .command()
        .current_dir(&nodes[0].folder)
        .args(["-c", "clone.conf"])
        .output()
        .expect("it runs");
    assert!(String::from_utf8_lossy(&clone.stderr).contains("belongs to server"), "{clone:?}");
}

#[test]
fn protocol_trace_omits_replication_frames() {
    let certificates = Certificates::new();
    for options in [String::new(), certificates.block("")] {
        let nodes = start([&options, "", "trace: true, max_traced_msg_len: 4"]);
        let mut client = Nats::connect(create(&nodes, ""), "");
        assert_eq!(client.request("S", "four\nconfidential\n").json()["seq"], 1);
        for node in &nodes {
            await_some("the replica", || (node.page("/jsz")["messages"] == 1).then_some(()));
            // The log is written in order.
            Nats::connect(node, "").publish("last", "", &[], "");
            node.await_log("[PUB last");
            let log = node.log().to_lowercase();
            assert!(log.contains("[rs+ ") && !log.contains("confidential") && !log.contains("\\u{0}"));
        }
    }
}

#[test]
fn nodes_load_the_account_jwts_of_their_streams_without_a_login() {
    let (operator, account) = (Operator::new(), nkeys::KeyPair::new_account());
    let limits = json!({ "subs": -1, "conn": -1, "payload": -1, "disk_storage": -1 });
    let jwt = operator.account(&account, &json!({ "limits": limits }));
    let nodes = start(["", "", &operator.file(&json!({}), "MEMORY", &[jwt])]);
    let mut client = crate::identity::wire::Nats::of(&nodes[0], &Creds::plain(&account));
    let created = client.request("$JS.API.STREAM.CREATE.S", r#"{"name":"S","placement":{"tags":["az:2"]}}"#);
    assert_eq!(created.json()["error"], Value::Null);
    await_some("an acknowledgement", || {
        client.request("S", "").json()["seq"].as_u64().filter(|&seq| seq > 0)
    });
}

#[needs(nats_server)]
#[test]
fn clients_of_nats_server_use_the_streams_as_member_leaf_and_hub() {
    let hub = Node::hub(Kind::Nats, "");
    let links = format!("leafnodes {{ {LISTEN}, remotes: [{{ url: \"nats://{}\" }}] }}", hub.leaf_address());
    let nodes = start(["", "", &links]);
    hub.await_leaves(3);
    let member = Node::member(Kind::Nats, &[&nodes[0]], "");
    let leaf = Node::leaf(Kind::Nats, &nodes[1], "");
    for (entry, domain) in [(&nodes[2], None), (&member, None), (&leaf, Some("d")), (&hub, Some("d"))] {
        nodes.iter().for_each(|node| await_interest(node, entry, ""));
        use_streams(entry, &nodes[0], domain);
        for name in [&nodes[0].name, "KV_B"] {
            assert_eq!(
                Nats::connect(&nodes[0], "").api(&format!("STREAM.DELETE.{name}"), "")["success"],
                true
            );
        }
    }
}

#[test]
fn native_clients_dead_letters_and_backups_work_on_a_follower() {
    let nodes = start(["", "native: \"127.0.0.1:0\"", ""]);
    let follower = create(&nodes, "");
    let ports = std::fs::read(follower.folder.path().join("ports")).expect("the ports file");
    let ports: Value = serde_json::from_slice(&ports).expect("JSON");
    let mut native = crate::harness::native::Client::connect(ports["native"].as_str().expect("an address"));
    native.subscribe("inbox", None);
    for operation in [Operation::Publish, Operation::Last, Operation::Watch] {
        if operation == Operation::Last {
            let config = r#"{"name":"S","num_replicas":3,"allow_direct":true}"#;
            Nats::connect(follower, "").api("STREAM.UPDATE.S", config);
        }
        let request = StreamRequest {
            operation,
            inbox: 1,
            stream: "S",
            subject: "S",
            payload: b"one",
            ..Default::default()
        };
        native.send(&Control::Stream(Stream { correlation_id: 7, body: &request.to_bytes() }));
        await_some("a typed answer", || {
            let delivery = native.delivery();
            let answer = StreamAnswer::read(&delivery.payload).expect("a typed answer");
            assert_eq!((answer.stream, answer.error), ("S", 0));
            (answer.sequence == 1 && (operation == Operation::Publish || answer.payload == b"one"))
                .then_some(())
        });
    }
    let mut member = Nats::connect(follower, "");
    member.subscribe("jobs w;ack;durable;replicas=3");
    member.publish("jobs", "", &[], "job");
    for node in &nodes {
        let job = member.message("jobs");
        member.publish(&job.reply, "", &[], "+TERM");
        let id = await_some("a dead letter", || {
            Some(run(node, "dlq list").lines().nth(1)?.split(' ').next()?.to_owned())
        });
        run(node, &format!("dlq replay {id}"));
    }
    run(follower, "streams backup saved");
    assert_eq!(member.api("STREAM.DELETE.S", "")["success"], true);
    run(follower, "streams restore saved --stream S");
    await_some("three replicas", || {
        let info = member.api("STREAM.INFO.S", "");
        (info["state"]["messages"] == 1 && info["cluster"]["replicas"].as_array()?.len() == 2).then_some(())
    });
}

#[on_both_servers]
fn only_operators_change_the_cluster_and_monitoring_shows_it(kind: Kind) {
    let (folder, secret) = (scratch(), "0123456789abcdef0123456789abcdef");
    let mut token = tempfile::NamedTempFile::new_in(&folder).expect("a writable directory");
    std::io::Write::write_all(&mut token, secret.as_bytes()).expect("it is written");
    let key = folder.path().join("key");
    assert!(program().args(["keys", "new", "audit"]).arg(&key).output().expect("it runs").status.success());
    let mut nodes = start([
        "",
        &format!("admin_token_file: {:?}, audit_file: audit, audit_key_file: {key:?}", token.path()),
        ACCOUNTS,
    ]);
    let (node, bearer) = (create(&nodes, "a"), format!("Authorization: Bearer {secret}"));
    let post = |rest: &str| {
        http::request(&node.admin, &format!("POST /cluster/{rest}"), &["Ringbolt-Admin: 1", &bearer]).status
    };
    assert_eq!(http::request(&node.admin, "POST /cluster/balance", &["Ringbolt-Admin: 1"]).status, 401);
    assert_eq!(
        ["remove", "remove?peer=x&steam=S", "recover?stream=a.b", "recover"].map(post),
        [400, 400, 400, 409]
    );
    assert_eq!(post(&format!("step-down?account=A&stream=S&preferred={}", node.name)), 200);
    await_some("the leader", || {
        (node.page("/cluster/streams")["streams"][0]["cluster"]["leader"] == node.name).then_some(())
    });
    assert!(node.page("/cluster")["nodes"].as_array().expect("nodes").iter().any(|node| node["zone"] == "2"));

    // nats-server passes the requests of all its clients through the system account.
    let without_streams = ACCOUNTS.replace("jetstream: on,", "");
    let peer = (kind == Kind::Nats).then(|| Node::member(kind, &[node], &without_streams));
    for entry in peer.iter().chain([node]) {
        for (other, user) in nodes.iter().flat_map(|other| [(other, "a"), (other, "sys")]) {
            await_interest(entry, other, user);
        }
        let mut client = Nats::connect(entry, "a");
        for subject in ["$JS.API.SERVER.REMOVE", "$JS.d.API.SERVER.REMOVE", "$CLUSTER.REMOVE"] {
            client.publish(subject, "unread", &[], &json!({ "peer": node.name }).to_string());
        }
        assert_eq!(client.api("STREAM.INFO.S", "")["config"]["name"], "S");
        assert!(client.drain().iter().all(|message| message.sid != INBOX));
    }
    let (meta, mut system) = (|| node.page("/jsz")["meta_cluster"].take(), Nats::connect(node, "sys"));
    let before = meta()["leader"].take();
    assert_eq!(system.api("META.LEADER.STEPDOWN", "")["success"], true);
    await_some("another leader", || meta()["leader"].as_str().filter(|name| before != *name).map(drop));
    assert!(system.api("SERVER.REMOVE", r#"{"peer":"nobody"}"#)["error"].is_object());
    assert_eq!(meta()["cluster_size"], 3);
    await_some("audit events", || {
        let log = std::fs::read_to_string(node.folder.path().join("audit")).ok()?;
        (log.contains("META.LEADER.STEPDOWN") && log.contains("stream=S&preferred")).then_some(())
    });

    nodes.truncate(1);
    nodes[0].await_metric("ringbolt_cluster_metadata_current", |current| current == 0.0);
    let pages = ["/healthz", "/healthz?js-meta-only=1", "/healthz?js-server-only=1", "/readyz", "/jsz"];
    assert_eq!(pages.map(|page| http::get(&nodes[0].admin, page).status), [503, 503, 200, 200, 200]);
}
