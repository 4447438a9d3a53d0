//! A leaf node that forges or damages the frames of private requests and searches gains nothing.

use super::site::{FAR, Hop, Site};
use crate::simulation::cluster::peers::fake_peer;
use ringbolt_server::sim::cluster::LEAF_PORT;
use serde_json::json;

const LOGIN: &str = concat!(
    r#"CONNECT {"name":"f","headers":true,"user":"A","pass":"p","ringbolt":"9.0.0"}"#,
    "\r\nLS+ >\r\nLS+ jobs w 1\r\n"
);
/// The link may not publish to `inbox.site.1`.
const SUBJECTS: [&str; 9] = [
    "jobs",
    "key.open",
    "inbox.1",
    "inbox.site.1",
    "_R_.x",
    "$REG.find",
    "$JS.API.DIRECT.GET.KEYS.key.open",
    "$JS.ACK.KEYS.C.1.2.3.4.5@inbox.site.1",
    "$RB.outcome.1.GROUP_w.1",
];

fn random_origin(site: &mut Site, server_id: &str) -> String {
    let server = site.pick(&[server_id, server_id, "other", "", "_GR_.aaaaaa.aaaaaa."]);
    let shard = site.pick(&[0, 1, 128, 65535]);
    let slot = site.pick(&[0, 1, 2, 3, 4, 5, u32::MAX]);
    let origin = format!("{server}/{shard}/{slot}/{}/private", site.below(24));
    if site.below(3) == 0 { format!("{},{origin}", random_origin(site, server_id)) } else { origin }
}

fn random_queues(site: &mut Site, origin: &str) -> Vec<u8> {
    let visited = "f00 ".repeat(site.pick(&[0, 1, 127, 128, 200]));
    let mut queues = match site.below(7) {
        0 => format!("w $RB.for.{origin}"),
        1 => format!("$RB.registry $RB.for.{origin}"),
        2 => format!("$RB.result {origin}"),
        3 => format!("$RB.search w {visited}0 $RB.for.{origin}"),
        4 => format!("$RB.search {} {visited}0", site.pick(&["w", "x", "$RB.streams", "w;ack;key="])),
        5 => format!("$RB.replay 0.1 0 {} $RB.for.{origin}", site.pick(&["w", "x", "$RB.streams"])),
        _ => "$RB.streams $RB.only".to_owned(),
    }
    .into_bytes();
    for _ in 0..site.below(3) {
        let place = site.below(queues.len());
        queues[place] = site.pick(b" \t,/.09x\x0b\xc3\xff");
    }
    queues
}

#[test]
fn forged_origins_and_searches_reach_no_denied_subject_and_no_other_account() {
    for mut site in Site::each(&[Hop::Leaf], |_| ()) {
        site.create_stream("A", "KEYS", json!({ "subjects": ["key.*"], "allow_direct": true }));
        let worker = site.client(FAR, "A", "SUB jobs w;ack 1\r\n");
        let victims = [("A", "inbox.site.1"), ("C", ">")]
            .map(|(user, pattern)| site.client(FAR, user, &format!("SUB {pattern} 1\r\n")));
        let mut peer = fake_peer(&mut site, LEAF_PORT, LOGIN);
        let info = site.text(peer);
        let after_name = info.split(r#""server_id":""#).nth(1).expect("an id");
        let server_id = after_name.split('"').next().expect("an id");
        for _ in 0..500 {
            let [subject, reply] = [(); 2].map(|()| site.pick(&SUBJECTS));
            let origin = random_origin(&mut site, server_id);
            let queues = random_queues(&mut site, &origin);
            let block = format!("NATS/1.0\r\nRingbolt-Publisher: {origin}\r\n\r\n");
            let head = format!("HMSG {subject} + {reply} ");
            let tail = format!(" {0} {0}\r\n{block}\r\n", block.len());
            site.write(peer, &[head.as_bytes(), &queues, tail.as_bytes()].concat());
            site.echo_jobs(worker, 1);
            site.read(peer);
            if site.is_closed(peer) {
                peer = fake_peer(&mut site, LEAF_PORT, LOGIN);
            }
        }
        assert_eq!(victims.map(|client| site.messages(client).len()), [0, 0]);
        assert!(site.state("A", "KEYS", "messages") > 0, "the frames are accepted");
    }
}
