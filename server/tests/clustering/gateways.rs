//! Gateways between real processes: discovery, TLS, monitoring, and streams in another cluster.

use super::jetstream::use_streams;
use super::support::{ACCOUNTS, Certificates, RINGBOLT, assert_connected, both_ways, private_host};
use crate::harness::cluster::{Kind, Node, await_interest, cluster_block, gateway_block};
use crate::harness::http;
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::{PATIENCE, await_some, program, scratch};
use crate::identity::mint::{Creds, Operator};
use crate::identity::wire;
use async_nats::jetstream::consumer::{pull, push};
use async_nats::jetstream::{self, kv, object_store, stream};
use futures_util::{StreamExt, TryStreamExt};
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt;

const STREAMS: &str = "jetstream { store_dir: store }";

/// A cluster of one server. `options` go inside its `gateway` block.
fn site(kind: Kind, name: &str, remotes: &[(&str, &Node)], [options, extra]: [&str; 2]) -> Node {
    Node::start(kind, &(gateway_block(name, remotes, options) + extra))
}

#[needs(nats_server)]
#[test]
fn clusters_discover_each_other_with_tls_and_a_password() {
    let certificates = Certificates::new();
    let options = certificates.block("") + "\nauthorization { user: g, password: secret, timeout: 20 }";
    both_ways(|seed, other| {
        let a = site(seed, "a", &[], [&options, ACCOUNTS]);
        let b = site(other, "b", &[("a", &a)], [&options, ACCOUNTS]);
        let c = site(RINGBOLT, "c", &[("a", &a)], [&options, ACCOUNTS]);
        for (one, other) in [(&a, &b), (&b, &c), (&c, &a)] {
            assert_connected(one, other, "a");
        }
        let mut system = Nats::connect(&c, "sys");
        await_some("the statistics of all servers", || {
            system.publish("$SYS.REQ.SERVER.PING", INBOX, &[], "");
            std::thread::sleep(Duration::from_millis(300));
            let has_both =
                |answer: &Value| answer["statsz"]["gateways"].as_array().is_some_and(|all| all.len() == 2);
            (system.drain().iter().filter(|answer| has_both(&answer.json())).count() == 3).then_some(())
        });
        let plain = site(RINGBOLT, "d", &[("c", &c)], ["authorization { timeout: 0.3 }", ""]);
        plain.await_log("does only one side use TLS?");
        let wrong = site(RINGBOLT, "e", &[("a", &a)], [&options.replace("secret", "wr0ng"), ""]);
        wrong.await_log("Authorization Violation");
        assert!(!(wrong.log() + &a.log()).contains("wr0ng"));
    });
}

#[needs(nats_server)]
#[test]
fn monitoring_shows_gateways_as_nats_server_does() {
    let theirs = site(Kind::Nats, "theirs", &[], ["", ""]);
    let ours = site(RINGBOLT, "ours", &[("theirs", &theirs)], ["", ""]);
    assert_connected(&ours, &theirs, "");
    let clients = [&ours, &theirs].map(|node| {
        let mut client = Nats::connect(node, "");
        client.subscribe("jobs q");
        client.drain();
        client
    });
    await_interest(&ours, &theirs, "");
    await_interest(&theirs, &ours, "");
    for (node, [own, other]) in [(&ours, ["ours", "theirs"]), (&theirs, ["theirs", "ours"])] {
        let page = node.page("/gatewayz?acc_name=$G&subs=1");
        let (outbound, inbound) = (&page["outbound_gateways"][other], &page["inbound_gateways"][other][0]);
        assert_eq!((&page["name"], &outbound["configured"]), (&json!(own), &json!(own == "ours")), "{page}");
        assert!(outbound["connection"]["out_msgs"].as_u64() > Some(0), "{page}");
        assert!(inbound["connection"]["in_bytes"].as_u64() >= Some(100_000), "{page}");
        let account = &outbound["accounts"][0];
        assert!(account["interest_mode"] == "Interest-Only" && account["num_queue_subs"] == 1, "{page}");
        assert!(node.page("/gatewayz?gw_name=none")["outbound_gateways"][other].is_null());
        assert_eq!(node.page("/varz")["gateway"]["name"], own);
        assert_eq!(
            (&node.page("/leafz")["leafnodes"], &node.page("/routez")["num_routes"]),
            (&json!(0), &json!(0))
        );
    }
    assert_eq!(["outbound", "inbound"].map(|way| ours.metric(&format!("ringbolt_gateways_{way}"))), [1.0; 2]);
    for (from, to) in [(&ours, &theirs), (&theirs, &ours)] {
        let [mut tracer, mut subscriber] = [from, to].map(|node| Nats::connect(node, ""));
        tracer.subscribe("trace");
        subscriber.subscribe(&to.name);
        [&mut tracer, &mut subscriber].into_iter().for_each(|client| drop(client.drain()));
        await_interest(from, to, "");
        await_interest(to, from, "");
        tracer.publish(&to.name, "", &["Nats-Trace-Dest: trace"], "");
        let mut reports = [(); 2].map(|()| tracer.message("trace").json()["events"].take());
        reports.sort_by_key(|events| events[0]["kind"].as_u64());
        assert!(reports[0][1]["kind"] == 2 && reports[1][0]["kind"] == 2, "{reports:?}");
    }
    let row = || ours.page("/overview/nodes").to_string();
    assert!(row().contains("gateway") && !row().contains("unreachable"), "{}", row());
    drop((clients, theirs));
    await_some("the cluster to be shown as unreachable", || row().contains("unreachable").then_some(()));
}

#[on_both_servers]
fn a_cluster_without_streams_uses_those_of_another(entry: Kind) {
    let storing = site(RINGBOLT, "a", &[], ["", STREAMS]);
    let entry = site(entry, "b", &[("a", &storing)], ["", ""]);
    use_streams(&entry, &storing, None);
}

#[needs(nats_server)]
#[test]
fn a_cluster_without_streams_uses_those_of_nats_server() {
    let [first, second, own] = [131, 132, 133].map(private_host);
    let routes = [&first, &second].map(|host| format!("nats://{host}:16222"));
    let gateway = |name: &str, host: &str| {
        let list = format!(
            "[{{ name: a, url: \"nats://{first}:17222\" }}, {{ name: b, url: \"nats://{own}:17222\" }}]"
        );
        format!("gateway {{ name: {name}, listen: \"{host}:17222\", gateways: {list} }}\n")
    };
    let entry = Node::start(RINGBOLT, &gateway("b", &own));
    let start = |host: &String| {
        let cluster = format!("cluster {{ name: a, listen: \"{host}:16222\", routes: {routes:?} }}\n");
        Node::start(Kind::Nats, &(cluster + &gateway("a", host) + STREAMS))
    };
    let _nodes = [&first, &second].map(start);
    let mut client = Nats::connect(&entry, "");
    await_some("a stream", || {
        client
            .try_api("STREAM.CREATE.S", r#"{"name":"S","placement":{"cluster":"a"}}"#)?
            .get("config")
            .cloned()
    });
    await_some("a stored message", || client.request("S", "").payload.starts_with(b"{").then_some(()));
}

/// Creates a stream, a bucket and an object store through `near`, and uses them through `far`.
async fn use_remotely(near: &Node, far: &Node) -> Result<(), async_nats::Error> {
    let [near, client] = [async_nats::connect(&near.nats).await?, async_nats::connect(&far.nats).await?];
    let (near, mut context) = (jetstream::new(near), jetstream::new(client.clone()));
    context.set_timeout(PATIENCE);
    near.create_stream(stream::Config { name: "S".into(), allow_direct: true, ..Default::default() }).await?;
    near.create_key_value(kv::Config { bucket: "B".into(), ..Default::default() }).await?;
    near.create_object_store(object_store::Config { bucket: "O".into(), ..Default::default() }).await?;
    far.await_metric("ringbolt_remote_streams", |count| count == 3.0);
    let mut acks = Vec::new();
    for _ in 0..600 {
        acks.push(context.publish("S", vec![7; 20_000].into()).await?);
    }
    for (ack, sequence) in acks.into_iter().zip(1..) {
        assert_eq!(ack.await?.sequence, sequence);
    }
    let stream = context.get_stream(context.stream_by_subject("S").await?).await?;
    assert_eq!(stream.direct_get(5).await?.sequence, 5);
    // This much passes only if the replies to flow control return.
    let pushed = push::OrderedConfig { deliver_subject: client.new_inbox(), ..Default::default() };
    let pushed = stream.create_consumer(pushed).await?.messages().await?.map(|own| own.ok()).boxed();
    let pulled = stream.create_consumer(pull::OrderedConfig::default()).await?.messages().await?;
    for mut messages in [pushed, pulled.map(|own| own.ok()).boxed()] {
        for sequence in 1..=600 {
            assert_eq!(
                messages.next().await.flatten().ok_or("no message")?.info()?.stream_sequence,
                sequence
            );
        }
    }
    let bucket = context.get_key_value("B").await?;
    bucket.put("key", "value".into()).await?;
    assert_eq!(bucket.get("key").await?, Some("value".into()));
    assert_eq!(bucket.keys().await?.try_collect::<Vec<_>>().await?, ["key"]);
    let (store, object, mut read) = (context.get_object_store("O").await?, vec![1; 1 << 20], Vec::new());
    store.put("file", &mut &object[..]).await?;
    store.get("file").await?.read_to_end(&mut read).await?;
    assert!(read == object);
    Ok(())
}

#[test]
fn unchanged_clients_use_the_streams_of_another_cluster() {
    let near = site(RINGBOLT, "a", &[], ["", STREAMS]);
    let far = site(RINGBOLT, "b", &[("a", &near)], ["", STREAMS]);
    assert_connected(&near, &far, "");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let flows = async { tokio::time::timeout(2 * PATIENCE, use_remotely(&near, &far)).await };
    runtime.block_on(flows).expect("the flows end").expect("no error");
    let streams =
        |node| await_some("an answer", || Nats::connect(node, "").try_api("INFO", ""))["streams"].take();
    assert_eq!([streams(&near), streams(&far)], [3, 0]);
}

fn with_store(store: &Path, remotes: &[(&str, &Node)], key: &str) -> Node {
    site(RINGBOLT, "b", remotes, ["", &format!("jetstream {{ store_dir: {store:?}\n{key} }}")])
}

fn error_code(node: &Node) -> Value {
    Nats::connect(node, "").api("STREAM.INFO.ORDERS", "")["error"]["err_code"].take()
}

#[test]
fn a_restarted_server_remembers_an_unreachable_cluster_until_it_is_forgotten() {
    for [key, next_key] in [["", ""], ["key: first", "key: second, prev_key: first"]] {
        let (store, gone) = (scratch(), site(RINGBOLT, "a", &[], ["", STREAMS]));
        let restart = |mut node: Node, key| {
            node.signal("TERM");
            node.await_exit();
            with_store(store.path(), &[], key)
        };
        let forget = |node: &Node, name| {
            let output = program().args(["nodes", "forget", name, "--admin", &node.admin]).output();
            String::from_utf8_lossy(&output.expect("it runs").stderr).into_owned()
        };
        let node = with_store(store.path(), &[("a", &gone)], key);
        Nats::connect(&gone, "").api("STREAM.CREATE.ORDERS", r#"{"name":"ORDERS"}"#);
        node.await_metric("ringbolt_remote_streams", |count| count == 1.0);
        assert!(forget(&node, "a").contains("is connected"));
        drop(gone);
        let node = restart(node, next_key);
        assert_eq!(error_code(&node), 10008);
        let file =
            std::fs::read_to_string(store.path().join("jetstream/remote-streams.json")).expect("the file");
        assert_eq!(file.contains("ORDERS"), key.is_empty());
        let node = restart(node, next_key.split(',').next().unwrap_or_default());
        assert_eq!(error_code(&node), 10008);
        await_some("a hint", || {
            http::get(&node.admin, "/hints").body.contains("remote_streams").then_some(())
        });
        assert!(forget(&node, "other").contains("knows of no streams"));
        assert_eq!(forget(&node, "a"), "");
        node.await_metric("ringbolt_remote_streams", |count| count == 0.0);
        assert_eq!(error_code(&restart(node, next_key)), 10059);
    }
}

#[test]
fn the_first_format_of_the_file_is_read_and_a_damaged_file_is_reported() {
    let fixture =
        |name: &str| std::fs::read(Path::new("fixtures/remote-streams-1").join(name)).expect("a fixture");
    for (content, key, code) in [
        (fixture("plain.json"), "", 10008),
        (fixture("sealed.json"), "key: first", 10008),
        (fixture("sealed.json"), "key: other", 10059),
        (b"{\"format\":1,\"pat".to_vec(), "", 10059),
    ] {
        let store = scratch();
        std::fs::create_dir(store.path().join("jetstream")).expect("a writable directory");
        std::fs::write(store.path().join("jetstream/remote-streams.json"), content)
            .expect("a writable directory");
        let node = with_store(store.path(), &[], key);
        assert_eq!((error_code(&node), node.log().contains("cannot read")), (json!(code), code == 10059));
    }
}

#[test]
fn a_node_passes_on_the_messages_of_an_account_that_it_has_no_client_in() {
    let operator = Operator::new();
    let account = nkeys::KeyPair::new_account();
    let file = operator.file(&json!({}), "MEMORY", &[operator.account(&account, &json!({}))]);
    let entry = site(RINGBOLT, "test", &[], ["", &(cluster_block(&[], "") + &file)]);
    let cluster = cluster_block(&[&entry], "");
    // The other cluster is told of the first node only.
    let advertise = format!("advertise: {:?}", entry.gateway_address());
    let inner = site(RINGBOLT, "test", &[], [&advertise, &(cluster + &file)]);
    let other = site(RINGBOLT, "other", &[("test", &entry)], ["", &file]);
    let [mut subscriber, mut publisher] =
        [&inner, &other].map(|node| wire::Nats::of(node, &Creds::plain(&account)));
    subscriber.say("SUB a 1\r\n");
    await_some("a message", || {
        publisher.publish("a", "");
        subscriber.ask("").contains("MSG a").then_some(())
    });
}

#[needs(nats_server)]
#[test]
fn a_leaf_node_reaches_the_streams_of_all_clusters_through_one_domain() {
    let streams = "jetstream { store_dir: store, domain: hub }\n";
    let far = site(RINGBOLT, "far", &[], ["", streams]);
    let hub = Node::hub(RINGBOLT, &(gateway_block("near", &[("far", &far)], "") + streams));
    let leaf = Node::leaf(Kind::Nats, &hub, "");
    Nats::connect(&far, "").api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    assert_connected(&leaf, &far, "");
    let mut client = Nats::connect(&leaf, "");
    assert_eq!(client.request("S", "").json()["seq"], 1);
    let info = client.request("$JS.hub.API.STREAM.INFO.S", "").json();
    assert_eq!(info["state"]["messages"], 1, "{info}");
    assert!(client.request("$JS.far.API.STREAM.INFO.S", "").headers.contains("503"));
}

fn await_both_directions(one: &Node, other: &Node) {
    await_interest(one, other, "");
    await_interest(other, one, "");
}

/// Waits until a node has gateways to and from exactly these clusters.
fn await_clusters(node: &Node, expected: &[&str]) {
    let is_expected = || {
        let page = node.page("/gatewayz");
        ["outbound_gateways", "inbound_gateways"].iter().all(|direction| {
            page[direction].as_object().into_iter().flat_map(|clusters| clusters.keys()).eq(expected)
        })
    };
    await_some("the expected gateways", || is_expected().then_some(()));
}

#[test]
fn a_reload_cuts_off_a_removed_region_until_it_is_listed_again() {
    let west = site(RINGBOLT, "west", &[], ["connect_retries: 100", ""]);
    let north = site(RINGBOLT, "north", &[("west", &west)], ["", ""]);
    let both = [("north", &north), ("west", &west)];
    let east = site(RINGBOLT, "east", &both, ["", ""]);
    await_both_directions(&east, &west);
    for options in ["", "connect_retries: 1", "reject_unknown: true"] {
        assert!(east.reload(&gateway_block("east", &both[..1], options)));
        let refusals = || west.log().matches("not in the list of gateways").count();
        let before = refusals();
        await_some("a refused gateway", || (refusals() > before).then_some(()));
        await_clusters(&east, &["north"]);
    }
    await_both_directions(&east, &north);
    assert!(east.reload(&gateway_block("east", &both, "")));
    await_both_directions(&east, &west);
}

#[test]
fn a_reload_cuts_off_a_region_that_lacks_the_new_password() {
    let login = |password: &str| format!("authorization {{ user: g, password: {password} }}");
    let west = site(RINGBOLT, "west", &[], [&login("old"), ""]);
    let east = site(RINGBOLT, "east", &[("west", &west)], [&login("old"), ""]);
    await_both_directions(&east, &west);
    assert!(east.reload(&gateway_block("east", &[("west", &west)], &login("new"))));
    await_clusters(&east, &[]);
    assert!(west.reload(&gateway_block("west", &[], &login("new"))));
    await_both_directions(&east, &west);
}

#[test]
fn regions_of_one_server_are_healthy_and_place_streams_by_their_tags() {
    let address = format!("{}:16222", private_host(139));
    let cluster = format!("cluster {{ name: west, listen: {address:?}, routes: [\"nats://{address}\"] }}");
    let tagged = |name: &str| format!("{STREAMS}\nserver_tags: [\"geo:{name}\"]\n");
    let east = site(RINGBOLT, "east", &[], ["", &tagged("east")]);
    let west = site(RINGBOLT, "west", &[("east", &east)], ["", &(tagged("west") + &cluster)]);
    await_some("health", || (west.page("/healthz")["status"] == "ok").then_some(()));
    for (from, to, name) in [(&east, &west, "west"), (&west, &east, "east")] {
        let tag = format!("geo:{name}");
        let file = from.folder.path().join("store/jetstream/remote-streams.json");
        await_some("the saved tags", || {
            std::fs::read_to_string(&file).ok().filter(|text| text.contains(&tag))
        });
        let config = json!({ "name": name, "placement": { "tags": [tag] } });
        // With a shared inbox, a copy of the previous answer could still be on its way to another shard.
        let (mut creator, inbox) = (Nats::connect(from, ""), format!("created.{name}"));
        creator.subscribe(&inbox);
        creator.publish(&format!("$JS.API.STREAM.CREATE.{name}"), &inbox, &[], &config.to_string());
        let created = creator.message(&inbox);
        assert_eq!(Nats::connect(to, "").api("STREAM.NAMES", "")["streams"], json!([name]), "{created:?}");
    }
}
