//! Learned addresses, lame duck mode and replicated streams.

use crate::storage::{durable, registration, stream};
use crate::support::*;
use crate::tasks::{SECOND, slots, submit, submit_keyed, take, worker};
use ringbolt_client::streams::DeliverPolicy;
use ringbolt_client::tasks::{Failure, Worker, WorkerOptions};
use ringbolt_client::*;
use rustix::process::Signal;

/// Nodes named by their index. The number `test` gives each test its own loopback address for the routes.
pub fn cluster(size: usize, test: usize, extra: &[&str]) -> Vec<Server> {
    let [low, high, ..] = std::process::id().to_le_bytes();
    let route = |index: usize| format!("127.{}.{low}.{test}:{}", high % 60 + 192, 23_222 + index);
    let routes: Vec<String> = (0..size).map(route).collect();
    let common = ["--cluster-name", "c", "--cluster-routes", &routes.join(",")];
    let node = |index: usize| {
        start(&[&["--name", &index.to_string(), "--cluster", &routes[index]], &common[..], extra].concat())
    };
    (0..size).map(node).collect()
}

#[test]
fn lame_duck_moves_the_client_to_a_learned_address_without_loss() {
    let nodes = cluster(2, 2, &["--lame-duck-grace", "10m", "--lame-duck-time", "20m"]);
    let client = client_of(&nodes[0].native);
    eventually(|| client.server_info().unwrap().connect_urls.contains(&nodes[1].native));
    let subscriber = client.subscribe("data").done();
    let agent = client.registry().register(registration("a", Some(10 * PATIENCE))).done();
    let (old_id, mut sent) = (agent.id(), 0);
    signal(&nodes[0], Signal::USR2);
    eventually(|| {
        client.publish("data", numbered(sent, 0)).done();
        sent += 1;
        client.statistics().connects == 2
    });
    client.flush().done();
    assert_eq!(client.server_info().unwrap().address, nodes[1].native);
    assert!(events(&client).contains(&Event::LameDuck));
    assert!((0..sent).all(|number| number_of(&next(&subscriber).payload) == number));
    eventually(|| agent.id() != old_id && client.registry().list().done().len() == 1);
}

#[test]
fn worker_keeps_its_jobs_when_its_node_shuts_down() {
    shut_down_the_node_of_a_worker([6, 7], |_| {});
}

#[test]
fn stopping_worker_keeps_its_jobs_when_its_node_shuts_down() {
    shut_down_the_node_of_a_worker([8, 9], |worker| worker.stop_within(600 * SECOND));
}

fn shut_down_the_node_of_a_worker(tests: [usize; 2], prepare: impl Fn(&Worker)) {
    let flags = ["--lame-duck-grace", "10m", "--lame-duck-time", "20m"];
    for (test, stop) in tests.into_iter().zip([Signal::USR2, Signal::TERM]) {
        let nodes = cluster(3, test, &flags);
        let caller = client_of(&nodes[1].native);
        let tasks = caller.tasks();
        eventually(|| tasks.worker("work", &slots(1)).wait().is_ok());
        let (client, first) = worker(&nodes[0], WorkerOptions { attempts: Some(1), ..slots(2) });
        eventually(|| client.server_info().unwrap().connect_urls.len() == 3);
        let (plain, keyed) = (submit(&tasks, "plain"), submit_keyed(&tasks, "keyed", "k"));
        let jobs = [take(&first), take(&first)];
        prepare(&first);
        let (_idle, second) = worker(&nodes[2], slots(2));
        signal(&nodes[0], stop);
        eventually(|| client.statistics().connects == 2);
        // Without a claim, the jobs would have gone to the other worker by now.
        assert!(caller.timeout(7 * SECOND, second.next()).wait().is_err(), "a job runs twice");
        for job in jobs {
            assert!(!job.is_canceled(), "{} after {stop:?}", job.id());
            job.fail(Failure::retry("no luck")).done();
        }
        for task in [plain, keyed] {
            assert!(matches!(task.result().error(), Error::TaskFailed { error, .. } if error == "no luck"));
        }
    }
}

#[test]
fn replicated_stream_continues_when_the_clients_server_and_leader_dies() {
    let mut nodes = cluster(3, 3, &[]);
    let admin = client_of(&nodes[0].native);
    let config = kv::Config { bucket: "b".into(), num_replicas: 3, ..Default::default() };
    eventually(|| admin.streams().create_stream(&stream(3)).wait().is_ok());
    eventually(|| kv::Store::create(&admin, &config).wait().is_ok_and(|kv| kv.put("k", "v").wait().is_ok()));
    let info = admin.streams().update_stream(&stream(0)).done();
    assert_eq!(info.config.num_replicas, 3, "an update without a count keeps the replicas");
    let leader: usize = info.extra["cluster"]["leader"].as_str().unwrap().parse().unwrap();
    let client = client_of(&nodes[leader].native);
    eventually(|| client.server_info().unwrap().connect_urls.len() == 3);
    let streams = client.streams();
    let config = streams::ConsumerConfig { ack_wait: std::time::Duration::from_secs(1), ..durable() };
    let mut consumer = streams.create_consumer("S", &config).done();
    let mut reader = streams.read("S", None, DeliverPolicy::All).done();
    for number in 1..=6 {
        if number == 4 {
            nodes[leader].kill();
        }
        let mut headers = Headers::new();
        headers.insert("Nats-Msg-Id", &number.to_string()).unwrap();
        assert_eq!(streams.send(Publish::new("s.a", b"").headers(&headers)).done().sequence, number);
        assert_eq!(reader.next().done().sequence, number);
        eventually(|| {
            let job = consumer.next().done();
            client.double_ack(&job).done();
            job.sequence == number
        });
    }
    let store = kv::Store::open(&client, "b").done();
    assert_eq!((store.get("k").done(), store.keys().done()), (Some("v".into()), vec!["k".to_owned()]));
}
