//! Damaged input for every parser. `RINGBOLT_SEEDS` sets the number of rounds.

use crate::simulation::World;
use fastrand::Rng;
use ringbolt_client::streams::StoredMessage;
use ringbolt_client::{Address, Compression, Credentials, Error, Headers, MessageRef, Priority};
use ringbolt_testkit::seeds;

fn damage(bytes: &mut [u8], random: &mut Rng) {
    for _ in 0..random.usize(1..4).min(bytes.len()) {
        let (from, to) = (random.usize(..bytes.len()), random.usize(..bytes.len()));
        bytes[to] = [bytes[from], random.u8(..), random.u8(..22), bytes[to] ^ 1][random.usize(..4)];
    }
}

#[test]
fn damaged_server_output_leaves_each_publish_one_outcome() {
    for seed in seeds::range(50) {
        println!("RINGBOLT_SEED={seed}");
        let mut world = World::new(seed);
        world.is_damaged = true;
        for _ in 0..400 {
            world.step();
            if let Some(peer) = world.peer.as_mut().filter(|_| world.random.u8(..8) == 0) {
                damage(&mut peer.to_client, &mut world.random);
            }
        }
        world.session.abort(Error::Closed);
        let counts = world.session.statistics();
        assert_eq!(counts.published, counts.accepted + counts.refused + counts.uncertain);
    }
}

#[test]
fn damaged_text_is_parsed_or_rejected() {
    let seed_file = nkeys::KeyPair::new_from_raw(nkeys::KeyPairType::User, [7; 32]).unwrap().seed().unwrap();
    for seed in seeds::range(2000) {
        let mut random = Rng::with_seed(seed);
        let mut damaged = |sample: &str| {
            let mut bytes = sample.as_bytes()[..random.usize(..4 * sample.len()).min(sample.len())].to_vec();
            damage(&mut bytes, &mut random);
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let list = damaged("tls://ann:p%40ss@[::1]:7700/, shm:///run/bus,bus.example.org");
        for address in Address::parse_list(&list).unwrap_or_default() {
            let again = Address::parse_list(&address.to_string()).unwrap();
            assert_eq!(again, [Address { credentials: Credentials::default(), ..address }], "{list:?}");
        }
        if let Ok(parsed) =
            Credentials::parse(&damaged(&format!("---\r\neyJ0.e30.c2ln\r\n---\r\n{seed_file}")))
        {
            assert!(parsed.jwt.starts_with("eyJ") || parsed.seed.len() == 58, "seed {seed}");
        }
        let block =
            damaged("NATS/1.0 404 No\r\nA: 1\r\nRingbolt-Deadline: 2030-01-01T00:00:00Z\r\nA: 2\r\n\r\n");
        let mut headers = Headers::from_bytes(block.as_bytes());
        let status = format!("{:?}", headers.status());
        headers.insert("A", "new").unwrap();
        assert_eq!((headers.get("A"), format!("{:?}", headers.status())), (Some("new"), status), "{block:?}");
        let message = MessageRef {
            subscription: 2,
            subject: "a",
            reply: Some(&damaged("$JS.ACK.S.C.1.22.3.18446744073709551615.0")),
            headers: block.as_bytes(),
            payload: b"",
            priority: Priority::Normal,
            compression: Compression::None,
            correlation_id: 0,
            timestamp_nanos: 0,
        };
        if let Ok(stored) = StoredMessage::from_delivery(message.to_message()) {
            assert!(message.reply.unwrap().contains(&stored.sequence.to_string()), "{message:?}");
            assert_eq!(stored.deadline(), message.deadline());
        }
    }
}
