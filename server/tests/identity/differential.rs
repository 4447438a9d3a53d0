//! Random operators, accounts and users, and what they do before and after an update: nats-server and
//! ringbolt admit, deliver and refuse alike. `RINGBOLT_SEEDS=10000` runs so many.

use super::make::{Dice, PATTERNS, SUBJECTS, Tenant};
use super::mint::{Creds, Operator, claims_of, jwt};
use super::wire::{FULL, Nats, serve};
use crate::harness::cluster::Kind;
use crate::harness::server::Server;
use ringbolt_needs::needs;
use ringbolt_shard::internal::random::Random;
use ringbolt_testkit::seeds;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// So many set-ups have one operator, and one pair of servers.
const AT_ONCE: usize = 50;

enum Step {
    Push(String),
    Connect(usize, Box<Creds>),
    Say(usize, String),
    /// Whoever was asked last answers, twice.
    Answer,
}

fn steps(seed: u64, operator: &Operator) -> Vec<Step> {
    let dice = &mut Dice(Random::new(seed));
    let (mut exporter, mut importer) = (Tenant::new(dice), Tenant::new(dice));
    exporter.export(&importer.key(), dice);
    importer.import(&exporter, dice);
    let signer = if dice.one_in(8) { &operator.key } else { &operator.signer };
    let push = |tenant: &Tenant| Step::Push(jwt("account", &tenant.key(), signer, &tenant.said));
    let users = [exporter.users.clone(), importer.users.clone()].concat();
    let connect = |place: usize| Step::Connect(place, Box::new(users[place % users.len()].clone()));
    let mut steps = vec![push(&exporter), push(&importer)];
    for user in 0..users.len() {
        steps.push(connect(user));
        // One member each: whom a group chooses is left open.
        let group = ["q", "s", "t", "r", "u", "v"][user];
        steps.extend(
            ["", "", group].iter().enumerate().map(|(sid, group)| {
                Step::Say(user, format!("SUB {} {group} {sid}\r\n", dice.pick(PATTERNS)))
            }),
        );
    }
    talk(users.len(), dice, &mut steps);
    let before = [&exporter, &importer].map(|tenant| tenant.said.clone());
    let tenant = match dice.below(6) {
        0 => {
            exporter.export(&importer.key(), dice);
            &mut exporter
        }
        1 => {
            importer.import(&exporter, dice);
            &mut importer
        }
        other => {
            let tenant = if other < 4 { &mut exporter } else { &mut importer };
            tenant.change(dice, 4);
            tenant
        }
    };
    tenant.said["iat"] = json!(2000);
    let update = push(tenant);
    // At an update nats-server closes who has as many subscriptions as it may.
    for (user, creds) in users.iter().enumerate() {
        let after = &[&exporter, &importer][user / 3].said;
        let said = json!([claims_of(&creds.jwt), before[user / 3], after]).to_string();
        if said.contains("\"subs\":1") || said.contains("\"subs\":2") {
            steps.push(Step::Say(user, "UNSUB 0\r\nUNSUB 1\r\nUNSUB 2\r\n".to_owned()));
        }
    }
    steps.push(update);
    if exporter.said["exports"] != before[0]["exports"] {
        // nats-server looks at an import that it has refused only when its account is pushed again.
        importer.said["iat"] = json!(2000);
        steps.push(push(&importer));
    }
    talk(users.len(), dice, &mut steps);
    steps.extend((users.len()..2 * users.len()).map(connect));
    steps
}

fn talk(users: usize, dice: &mut Dice, steps: &mut Vec<Step>) {
    for number in 0..12 {
        let (user, payload) =
            (dice.below(users), if dice.one_in(8) { "larger".to_owned() } else { number.to_string() });
        let traded = if user < users / 2 { ["s.1", "s.2"] } else { ["ask.1", "own.1"] };
        let subject = if dice.one_in(3) { dice.pick(&traded) } else { dice.pick(SUBJECTS) };
        let reply = if dice.one_in(3) { format!("in.r{}", steps.len()) } else { String::new() };
        steps.push(Step::Say(user, format!("PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len())));
        steps.extend((!reply.is_empty()).then_some(Step::Answer));
    }
}

/// What each step leads to. nats-server does some things a moment later, which `pause` waits for.
fn play(steps: &[Step], server: &Server, administrator: &mut Nats, pause: Duration) -> Vec<Vec<String>> {
    let (mut clients, mut last) = (BTreeMap::<usize, Nats>::new(), Vec::<String>::new());
    let step = |step: &Step| {
        let mut told = Vec::new();
        let asked = clients.iter_mut().filter_map(|(&user, client)| Some((user, client.last.take()?.reply)));
        // nats-server takes a second delivery of a request for an answer to it.
        let once =
            |user: usize| last.iter().filter(|line| line.starts_with(&format!("{user} MSG"))).count() == 1;
        let asked = asked.filter(|(user, reply)| once(*user) && !reply.is_empty()).min();
        let mut say = |user: usize, words: &str| {
            told.extend(clients.get_mut(&user).map(|client| (user, client.ask(words))));
        };
        match step {
            Step::Push(jwt) => drop(administrator.push(jwt)),
            Step::Say(user, words) => say(*user, words),
            Step::Answer => asked.into_iter().for_each(|(user, reply)| {
                say(
                    user,
                    &format!("PUB {reply} 1\r\n!\r\n").repeat(if reply.starts_with("_R_") { 1 } else { 2 }),
                );
            }),
            Step::Connect(user, creds) => match Nats::with(server, creds) {
                Ok(client) => {
                    clients.insert(*user, client);
                    told.push((*user, "IN".to_owned()));
                }
                Err(words) => told.push((*user, words)),
            },
        }
        std::thread::sleep(pause);
        if !matches!(step, Step::Connect(..))
            && !matches!(step, Step::Say(_, words) if words.starts_with("SUB"))
        {
            told.extend(clients.iter_mut().map(|(&user, client)| (user, client.ask(""))));
        }
        clients
            .retain(|user, _| !told.iter().any(|(whose, words)| whose == user && words.ends_with("END\n")));
        // The reply subjects of services are each server's own, and so is who else sees an answer there.
        let lines = told.iter().flat_map(|(user, words)| {
            words.lines().map(move |line| format!("{user} {}", line.split("_R_.").next().unwrap_or(line)))
        });
        let mut lines: Vec<String> =
            lines.filter(|line| !line.ends_with("MSG ") && !line.contains("CLIENT.AUTH.ERR")).collect();
        // And it says so to the user of a scope that was removed.
        lines.retain(|line| !(matches!(step, Step::Push(_)) && line.contains("maximum subscriptions")));
        lines.sort();
        last.clone_from(&lines);
        lines
    };
    steps.iter().map(step).collect()
}

fn describe(step: &Step) -> String {
    match step {
        Step::Push(jwt) => format!("push {}", claims_of(jwt)),
        Step::Connect(user, creds) => format!("{user} connects {}", claims_of(&creds.jwt)),
        Step::Say(user, words) => format!("{user} {words:?}"),
        Step::Answer => "answer".to_owned(),
    }
}

#[needs(nats_server)]
#[test]
fn random_set_ups_admit_deliver_and_refuse_as_nats_server() {
    let (mut seen, mut differing) = (BTreeMap::<String, u64>::new(), Vec::new());
    for seeds in seeds::range(200).collect::<Vec<u64>>().chunks(AT_ONCE) {
        let operator = Operator::new();
        let said = json!({ "strict_signing_key_usage": seeds[0] as usize / AT_ONCE % 4 == 3 });
        let file = operator.file(&said, FULL, &[]);
        let [(ours, _), (theirs, _)] = &[Kind::Ringbolt(1), Kind::Nats].map(|kind| serve(kind, &file));
        let mut servers = [ours, theirs].map(|server| (server, Nats::administrator(server, &operator)));
        for &seed in seeds {
            let mut run = |millis| {
                let steps = steps(seed, &operator);
                let told = servers.each_mut().map(|(server, administrator)| {
                    play(&steps, server, administrator, Duration::from_millis(millis))
                });
                ((0..steps.len()).find(|&place| told[0][place] != told[1][place]), steps, told)
            };
            let (first, steps, [ours, theirs]) =
                Some(run(0)).filter(|(first, ..)| first.is_none()).unwrap_or_else(|| run(5));
            if let Some(first) = first {
                let story: Vec<String> = (0..=first)
                    .map(|place| format!("{} => {:?}", describe(&steps[place]), ours[place]))
                    .collect();
                eprintln!("seed {seed}\n{}\nbut nats-server: {:?}", story.join("\n"), theirs[first]);
                differing.push(seed);
            }
            for (_, line) in ours.iter().flatten().filter_map(|line| line.split_once(' ')) {
                let kind =
                    if line.starts_with("MSG") { "MSG" } else { line.split('"').next().unwrap_or(line) };
                *seen.entry(kind.to_owned()).or_default() += 1;
            }
        }
    }
    eprintln!("{seen:#?}");
    assert_eq!(differing, [0; 0], "seeds");
    assert!(seeds::number("RINGBOLT_SEED").is_some() || seen.len() >= 10, "every outcome is drawn");
}
