//! Every verb, with and without a capability, meets an allow list, a deny rule, a removed user and a full
//! quota, over each hop. The verbs and the expectations come from the table in `ringbolt-protocol`.

use super::operations::{CHILD, RUN, WRITE, perform, permissions, start_run};
use super::support::{
    FIRST, ask, finish, json_of, request, start_hub_and_leaf, status, submit, task_count, worker, worlds,
};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import, add_user};
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use ringbolt_protocol::tasks::{Effect, Verb};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::auth::LinkKind;
use ringbolt_streams::AccountLimits;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const ADMIN: (Host, &str) = (FAR, "A");
const EVERYTHING: &str = "$TASKAPI.> $TASKAPI.inspect.> $TASKAPI.delete $TASKAPI.delete.>";

/// The headers of a request that succeeds on the stage, as often as it is sent.
fn headers_of(verb: Verb) -> &'static str {
    match verb {
        Verb::Submit | Verb::List | Verb::Schedules => "",
        Verb::Call => "Task-Wait: 1ms",
        Verb::Wait | Verb::Get | Verb::Cancel | Verb::Inspect => "Task-Id: ended",
        Verb::Delete => "Task-Id: absent",
        Verb::Retry => "Task-Id: ended\r\nTask-Generation: 9",
        Verb::Signal | Verb::Output => "Task-Id: one",
        Verb::Configure => "Task-Ack-Wait: 1h",
        Verb::Schedule => "Task-Schedule: new\r\nTask-Cron: @yearly",
        Verb::Unschedule => "Task-Schedule: absent",
        Verb::Resume | Verb::Checkpoint | Verb::Children | Verb::Cut => RUN,
        Verb::Write => WRITE,
    }
}

/// Gives `echo` a completed task, a running one with output, and a schedule. Returns the name of the run.
fn set_stage(site: &mut Site) -> String {
    ask(site, ADMIN, "configure.echo", headers_of(Verb::Configure));
    finish(site, ADMIN, "ended");
    let run = start_run(site, ADMIN);
    perform(site, ADMIN, "write", &WRITE.replace("RUN", &run), "x");
    perform(site, ADMIN, "schedule", "Task-Schedule: old\r\nTask-Cron: @yearly", "");
    run
}

fn forms() -> impl Iterator<Item = (Verb, &'static str)> {
    Verb::ALL.iter().flat_map(|&verb| [(verb, "echo"), (verb, "")])
}

/// The subjects of the valid requests for which a condition holds. Its second argument is whether the request
/// names the capability.
fn subjects(is_wanted: impl Fn(Verb, bool) -> bool) -> BTreeSet<String> {
    let valid = forms().filter(|(verb, capability)| verb.may_omit_capability() || !capability.is_empty());
    let wanted = valid.filter(|&(verb, capability)| is_wanted(verb, !capability.is_empty()));
    wanted.map(|(verb, capability)| verb.subject(capability)).collect()
}

fn send_all(site: &mut Site, client: Socket, run: &str) {
    let mut text = format!("SUB inbox.{client}.> 1\r\n");
    for (verb, capability) in forms() {
        let subject = verb.subject(capability);
        let headers = headers_of(verb).replace("RUN", run);
        text += &publish(&format!("{subject} inbox.{client}.{subject}"), &headers, "");
    }
    site.say(client, &text);
    site.run(SECOND / 2);
}

/// The answers that have served a user's requests, by the request's subject. An empty list serves nothing.
fn served(site: &mut Site, user: &str, run: &str) -> BTreeMap<String, Message> {
    let client = site.near_client(user, "");
    send_all(site, client, run);
    let mut answers = BTreeMap::new();
    for answer in site.arrived(client) {
        let subject = answer.subject.splitn(3, '.').nth(2).expect("the request's subject").to_owned();
        let (verb, _) = Verb::of(&subject).expect("a verb");
        let is_empty = matches!(verb, Verb::List | Verb::Schedules) && !answer.body.contains("echo");
        assert!(matches!(status(&answer), 200 | 400 | 403 | 404 | 507), "{answer:?}");
        if status(&answer) == 200 && !is_empty {
            answers.insert(subject, answer);
        }
    }
    site.close(client);
    answers
}

fn served_subjects(site: &mut Site, user: &str, run: &str) -> BTreeSet<String> {
    served(site, user, run).into_keys().collect()
}

#[test]
fn an_allow_rule_grants_its_own_request_and_no_other() {
    let all = subjects(|_, _| true);
    let prepare = |world: &mut World| {
        all.iter().for_each(|subject| add_user(world, subject, A, permissions(subject, "", "inbox.>")));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        for subject in &all {
            let answers = served(&mut site, subject, run);
            assert_eq!(Vec::from_iter(answers.keys()), [subject]);
            if matches!(Verb::of(subject), Some((Verb::Cancel | Verb::Retry, _))) {
                assert!(answers[subject].body.contains("result"), "{answers:?}");
            }
        }
    }
}

#[test]
fn the_roles_of_the_guides_keep_all_their_requests() {
    const READS: [Verb; 4] = [Verb::Get, Verb::Wait, Verb::List, Verb::Output];
    let prepare = |world: &mut World| {
        let reads = READS.map(|verb| format!("{} {}", verb.subject(""), verb.subject(">"))).join(" ");
        let works = "$TASK.event.*.progress $REG.> $TASKAPI.configure.echo";
        add_user(world, "reader", A, permissions(&reads, "", "inbox.>"));
        add_user(world, "submitter", A, permissions("$TASKAPI.*.echo", "", "inbox.> $TASK.event.>"));
        add_user(world, "worker", A, permissions(works, "", "inbox.> $TASK.job.echo $REG.agent.>"));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        for (user, expected) in [
            ("reader", subjects(|verb, _| READS.contains(&verb))),
            (
                "submitter",
                subjects(|verb, is_named| is_named && !verb.is_of_worker() && !verb.needs_own_rule()),
            ),
            ("worker", subjects(|verb, _| verb.is_of_worker() || verb == Verb::Configure)),
        ] {
            assert_eq!(served_subjects(&mut site, user, run), expected, "{user}");
        }
    }
}

#[test]
fn a_deny_rule_covers_its_verb_and_its_effect_however_the_task_is_named() {
    let prepare = |world: &mut World| {
        for verb in Verb::ALL {
            add_user(world, verb.name(), A, permissions(EVERYTHING, &verb.subject("echo"), ""));
        }
        add_user(world, "all", A, permissions(EVERYTHING, "$TASKAPI.*.echo", ""));
        add_user(world, "reader", A, permissions("$TASKAPI.*", "$TASK.>", "inbox.>"));
        add_user(world, "job", A, permissions("", "$TASK.job.echo", "inbox.>"));
        add_user(world, "other", A, permissions(EVERYTHING, "$TASKAPI.*.other $TASKAPI.*.echo.>", ""));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        for (user, is_served) in [("all", false), ("job", false), ("other", true)] {
            // A user that is denied any capability cannot delete in all at once.
            let expected = subjects(|verb, is_named| is_served && (is_named || verb != Verb::Delete));
            assert_eq!(served_subjects(&mut site, user, run), expected, "{user}");
        }
        let expected = subjects(|verb, is_named| !is_named && verb.only_reads());
        assert_eq!(served_subjects(&mut site, "reader", run), expected);
        for &denied in Verb::ALL {
            let answers = served(&mut site, denied.name(), run);
            let expected = subjects(|verb, _| verb.denied_with().all(|other| other != denied));
            assert_eq!(BTreeSet::from_iter(answers.keys().cloned()), expected, "{denied:?}");
            let has_result = answers.values().any(|answer| answer.body.contains("result"));
            assert_eq!(has_result, !Effect::Read.denied_with().contains(&denied), "{denied:?}");
        }
    }
}

#[test]
fn no_wildcard_and_no_export_grants_inspect_or_delete() {
    const USERS: [(&str, &str, &str, [bool; 2]); 7] = [
        ("verbs", "$TASKAPI.>", "", [false, false]),
        ("capability", "$TASKAPI.*.echo", "", [false, false]),
        ("wildcard", ">", "", [true, false]),
        ("records", "$JS.API.> $TASK.> $TASKAPI.>", "", [true, false]),
        ("hidden", "$JS.API.> $TASKAPI.>", "$JS.API.STREAM.MSG.GET.TASKS", [false, false]),
        ("unlisted", "", "other", [true, true]),
        ("careful", "", "$JS.API.STREAM.PURGE.>", [true, false]),
    ];
    let prepare = |world: &mut World| {
        for (name, allow, deny, _) in USERS {
            add_user(world, name, A, permissions(allow, deny, "inbox.>"));
        }
        add_import(world, LinkKind::Service, (B, "$TASKAPI.>"), (A, "$TASKAPI.>"));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        for (user, .., expected) in USERS.into_iter().chain([("B", "", "", [false; 2])]) {
            let served = served_subjects(&mut site, user, run);
            let is_served = |verb: Verb| ["", "echo"].iter().any(|name| served.contains(&verb.subject(name)));
            assert_eq!([Verb::Inspect, Verb::Delete].map(is_served), expected, "{user}");
            assert!(is_served(Verb::Get), "{user}");
        }
    }
}

#[test]
fn a_user_cannot_delete_a_denied_task_as_a_descendant_or_over_its_leaf_link() {
    let prepare =
        |world: &mut World| add_user(world, "u", A, permissions(EVERYTHING, "$TASKAPI.*.other", ""));
    let deletion = "Task-Id: one\r\nTask-Cancel: true";
    for mut site in Site::each(&Hop::ALL, prepare) {
        start_run(&mut site, ADMIN);
        assert_eq!(status(&ask(&mut site, ADMIN, "submit.other", CHILD)), 200);
        let near = site.near;
        assert_eq!(status(&ask(&mut site, (near, "u"), "delete.echo", deletion)), 403);
        assert_eq!(json_of(&ask(&mut site, (near, "B"), "delete", deletion))["deleted"], 0);
        assert_eq!(task_count(&mut site, ADMIN), 2);
    }
    for mut world in worlds(1, AccountLimits::NONE) {
        start_hub_and_leaf(&mut world, &permissions("$TASKAPI.> inbox.>", "", ""), &[]);
        submit(&mut world, (1, ""), "one");
        world.client(1, "", &publish("$TASKAPI.delete.echo", deletion, ""));
        world.run(3 * SECOND);
        assert_eq!(task_count(&mut world, FIRST), 1);
    }
}

#[test]
fn a_removed_user_gets_no_answer_and_adds_no_task() {
    let prepare = |world: &mut World| add_user(world, "u", A, permissions(EVERYTHING, "", ""));
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        assert_eq!(served_subjects(&mut site, "u", run), subjects(|_, _| true));
        let often = "Task-Schedule: often\r\nTask-Cron: @every 1s";
        let client = site.near_client("u", &publish("$TASKAPI.schedule.echo", often, ""));
        let before = task_count(&mut site, ADMIN);
        site.run(3 * SECOND);
        site.remove_user("u");
        let count = task_count(&mut site, ADMIN);
        assert!(count > before);
        for client in [client, site.near_client("u", "")] {
            send_all(&mut site, client, run);
            assert!(!site.text(client).contains("MSG"));
        }
        site.run(3 * SECOND);
        assert_eq!(task_count(&mut site, ADMIN), count);
    }
}

#[test]
fn a_full_quota_refuses_only_what_adds_to_the_work() {
    let prepare = |world: &mut World| {
        world.access.allow_streams(A, Some(AccountLimits { max_storage: 64 << 10, ..AccountLimits::NONE }));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let run = &set_stage(&mut site);
        site.create_stream("A", "FILL", json!({}));
        for bytes in [4000, 200] {
            while !request(&mut site, ADMIN, "FILL", "", &"x".repeat(bytes)).body.contains("error") {}
        }
        site.run(2 * SECOND);
        // The task does not wait for this signal.
        let expected = subjects(|verb, _| !verb.has(Effect::Create) && verb != Verb::Signal);
        assert_eq!(served_subjects(&mut site, "A", run), expected);
    }
}

#[test]
fn the_reference_page_has_the_effects_of_each_verb() {
    let mut table =
        "| verb | effects | also denied by a rule for | capability |\n|---|---|---|---|".to_owned();
    for &verb in Verb::ALL {
        let effects =
            Vec::from_iter(verb.effects().iter().map(|effect| format!("{effect:?}").to_lowercase()));
        let others = Vec::from_iter(verb.denied_with().skip(1).map(|other| format!("`{}`", other.name())));
        let capability = if verb.may_omit_capability() { "optional" } else { "required" };
        table += &format!(
            "\n| `{}` | {} | {} | {capability} |",
            verb.name(),
            effects.join(", "),
            others.join(", ")
        );
    }
    ringbolt_testkit::reference::check_page("tasks.md", "ringbolt-protocol", &format!("\n{table}\n"));
}

#[test]
fn a_user_that_is_denied_reading_does_not_learn_the_cause_of_a_pause() {
    let prepare =
        |world: &mut World| add_user(world, "u", A, permissions(EVERYTHING, "$TASKAPI.get.echo", ""));
    for mut site in Site::each(&Hop::ALL, prepare) {
        submit(&mut site, ADMIN, "one");
        let member = worker(&mut site, ADMIN);
        let job = site.exactly(1, member).remove(0);
        site.say(member, &publish(&job.reply, "Task-Pause: 1h", "-NAK secret"));
        site.run(SECOND);
        for (at, has_cause) in [(ADMIN, true), ((site.near, "u"), false)] {
            let answer = ask(&mut site, at, "configure.echo", "").body;
            assert!(answer.contains("pauses") && answer.contains("secret") == has_cause, "{answer}");
        }
    }
}
