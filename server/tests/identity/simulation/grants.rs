//! Nothing that is denied is delivered; nothing at all, to or from who has expired, or whose revocation was
//! confirmed.

use super::world::{EPOCH, SECOND, SHARDS, Sabotage, World};
use crate::identity::mint::{Creds, Operator};
use crate::identity::native::RENEW;
use nkeys::KeyPair;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::Proof;
use ringbolt_server::auth::Settings;
use ringbolt_server::auth::jwt::token::Token;
use ringbolt_server::auth::trust::Trust;
use ringbolt_shard::auth::{Access, Delegation};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::LazyLock;

const SUBJECTS: [&str; 3] = ["s.a", "s.b", "s.c"];

/// Users 0 to 11: of account `n % 2`; below 6 denied the subject `n / 2`, else what their account denies;
/// each third expires.
struct Cast {
    operator: Operator,
    accounts: [KeyPair; 2],
    users: Vec<Creds>,
    administrator: Creds,
}

fn expiry(user: usize) -> u64 {
    if user.is_multiple_of(3) { 1 + user as u64 / 3 } else { 999 }
}

fn denying(subject: usize) -> Value {
    json!({ "pub": { "deny": [SUBJECTS[subject]] }, "sub": { "deny": [SUBJECTS[subject]] } })
}

static CAST: LazyLock<Cast> = LazyLock::new(|| {
    let (operator, accounts) = (Operator::new(), [(); 2].map(|()| KeyPair::new_account()));
    let user = |user: usize| {
        let mut said = if user < 6 { denying(user / 2) } else { json!({}) };
        (said["bearer_token"], said["exp"]) = (json!(true), json!(EPOCH + expiry(user)));
        Creds::new(&accounts[user % 2], &said)
    };
    let (users, administrator) =
        ((0..12).map(user).collect(), Creds::new(&operator.system, &json!({ "bearer_token": true })));
    Cast { operator, accounts, users, administrator }
});

/// What both accounts say. The second imports from the first.
#[derive(Clone, Default)]
struct Version {
    denied: [usize; 2],
    revoked: BTreeSet<usize>,
    exports: bool,
}

impl Version {
    fn jwt(&self, account: usize) -> String {
        let revocations: Value =
            self.revoked.iter().map(|&user| (CAST.users[user].key.public_key(), EPOCH)).collect();
        let mut said =
            json!({ "default_permissions": denying(self.denied[account]), "revocations": revocations });
        if account == 1 || self.exports {
            said[["exports", "imports"][account]] =
                json!([{ "type": "stream", "subject": "s.*", "account": CAST.accounts[0].public_key() }]);
        }
        CAST.operator.account(&CAST.accounts[account], &said)
    }

    fn allows(&self, user: usize, subject: usize) -> bool {
        !self.revoked.contains(&user) && subject != if user < 6 { user / 2 } else { self.denied[user % 2] }
    }
}

struct Run {
    world: World,
    /// By client; the first is the administrator.
    users: Vec<usize>,
    /// All that were pushed, and the last that was confirmed.
    versions: Vec<Version>,
    confirmed: usize,
    deliveries: u64,
}

fn proof(creds: &Creds) -> Proof<'_> {
    Proof { jwt: &creds.jwt, ..Proof::default() }
}

impl Run {
    fn new(seed: u64, sabotage: Sabotage) -> Run {
        let (operator, first, mut access) = (&CAST.operator, Version::default(), Access::default());
        (access.delegation, access.system_account) =
            (Delegation::Operator, access.add_account(&operator.system.public_key()));
        let system = (operator.system.public_key(), operator.account(&operator.system, &json!({})));
        let preload = (0..2)
            .map(|account| (CAST.accounts[account].public_key(), first.jwt(account)))
            .chain([system])
            .collect();
        let trust = Trust {
            operators: vec![Token { sub: operator.signer.public_key(), ..Token::default() }],
            preload,
            ..Trust::default()
        };
        let mut world = World::new(
            seed,
            Settings { trust, access, hello_timeout_nanos: SECOND },
            Default::default(),
            sabotage,
        );
        world.connect(false, proof(&CAST.administrator));
        world.clients[0].subscribe(1, "done", None);
        while world.step() {}
        Run { world, users: vec![usize::MAX], versions: vec![first], confirmed: 0, deliveries: 0 }
    }

    fn act(&mut self) {
        let world = &mut self.world;
        let client = world.dice.below(self.users.len());
        match world.dice.below(24) {
            0 | 1 => self.update(),
            2 => world.pass(SECOND / 2),
            3 => world.stalled = Some(world.dice.below(2 * SHARDS)),
            action if action < 6 || client == 0 => self.connect(),
            6 => world.close(client),
            7 => {
                if world.clients[client].is_native {
                    world.clients[client].words.say(&RENEW);
                }
                world.clients[client].prove(proof(&CAST.users[self.users[client]]));
            }
            _ => {
                let subject = world.dice.below(SUBJECTS.len());
                let payload =
                    format!("{} {subject} {} {}", self.users[client], self.confirmed, world.now / SECOND);
                let (client, number) = (&mut world.clients[client], SubjectRef::Interned(subject as u32 + 1));
                if client.is_native {
                    (0..2).for_each(|_| client.words.publish_as(number, None, 0, payload.as_bytes()));
                }
                (0..2).for_each(|_| client.publish(SUBJECTS[subject], &payload));
            }
        }
    }

    fn connect(&mut self) {
        let dice = &mut self.world.dice;
        let (user, is_native, pattern, group) = (
            dice.below(12),
            dice.one_in(2),
            dice.pick(&["s.a", "s.b", "*.c", "s.>"]),
            dice.pick(&[None, Some("q")]),
        );
        let client = self.world.connect(is_native, proof(&CAST.users[user]));
        let client = &mut self.world.clients[client];
        client.subscribe(1, "s.*", None);
        client.subscribe(2, pattern, group);
        (1..)
            .zip(SUBJECTS)
            .filter(|_| is_native)
            .for_each(|(number, subject)| client.words.intern(number, subject));
        self.users.push(user);
    }

    fn update(&mut self) {
        let (dice, mut version) = (&mut self.world.dice, self.versions[self.versions.len() - 1].clone());
        let account = dice.below(2);
        version.denied[account] = dice.below(SUBJECTS.len());
        version.exports ^= account == 0;
        version.revoked.extend(dice.one_in(2).then(|| 2 * dice.below(6) + account));
        let subjects = format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE done", CAST.accounts[account].public_key());
        self.world.clients[0].publish(&subjects, &version.jwt(account));
        self.versions.push(version);
    }

    /// One move, and what it has sent is judged: by any version from the one that was confirmed when it was
    /// written.
    fn step(&mut self) -> Result<bool, &'static str> {
        let moved = self.world.step();
        for (client, payload) in std::mem::take(&mut self.world.delivered) {
            if client == 0 {
                assert!(payload.contains("jwt updated"), "{payload}");
                self.confirmed += 1;
                continue;
            }
            let [from, subject, confirmed, second] =
                payload.split(' ').flat_map(str::parse).collect::<Vec<usize>>()[..]
            else {
                panic!("{payload}")
            };
            let (to, since) = (self.users[client], &self.versions[confirmed..]);
            let rules = [
                (second < expiry(from) as usize && self.world.now / SECOND < expiry(to), "expired"),
                (!self.versions[self.confirmed].revoked.contains(&to), "revoked"),
                (
                    [from, to].iter().all(|&user| since.iter().any(|version| version.allows(user, subject))),
                    "denied",
                ),
                (
                    from % 2 == to % 2 || from % 2 == 0 && since.iter().any(|version| version.exports),
                    "of another account",
                ),
            ];
            rules.into_iter().try_for_each(|(holds, fault)| holds.then_some(()).ok_or(fault))?;
            self.deliveries += 1;
        }
        Ok(moved)
    }
}

fn run(seed: u64, sabotage: Sabotage) -> Result<u64, &'static str> {
    let mut run = Run::new(seed, sabotage);
    for _ in 0..80 {
        run.act();
        for _ in 0..run.world.dice.pick(&[0, 3, 20, 100]) {
            if !run.step()? {
                break;
            }
        }
    }
    run.world.stalled = None;
    while run.step()? {}
    assert_eq!(run.confirmed + 1, run.versions.len(), "seed {seed}: every update is confirmed");
    (0..run.users.len()).for_each(|client| run.world.close(client));
    while run.step()? {}
    assert_eq!(run.world.authority.counts(), [0, 0], "seed {seed}: every grant is given back");
    Ok(run.deliveries)
}

#[test]
fn nothing_denied_expired_or_revoked_is_delivered() {
    let all: u64 = seeds::range(200)
        .map(|seed| run(seed, Sabotage::None).unwrap_or_else(|fault| panic!("seed {seed}: {fault}")))
        .sum();
    eprintln!("{all} deliveries");
}

#[test]
fn each_sabotage_is_found() {
    for (sabotage, fault) in [
        (Sabotage::LoseDismissals, "revoked"),
        (Sabotage::OvertakingBarriers, "revoked"),
        (Sabotage::NoExpiry, "expired"),
        (Sabotage::NoPermissions, "denied"),
    ] {
        assert!((0..500).any(|seed| run(seed, sabotage) == Err(fault)), "{sabotage:?}");
    }
}
