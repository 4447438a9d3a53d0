//! `stream` and `kv`.

use crate::support::{Shell, isolated};
use ringbolt_needs::needs;
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

#[test]
fn streams_are_written_read_and_consumed_across_a_crash() {
    let mut shell = Shell::start(&[]);
    shell.run("ringbolt stream add S 's.*'");
    assert_eq!(shell.run("ringbolt stream read S; ringbolt stream consume S c"), "");
    shell.run("seq 3 | ringbolt stream pub s.a --lines");
    for expected in ["Stored in S as 4\n", "Already stored in S as 4\n"] {
        assert_eq!(shell.run("ringbolt stream pub s.b four -H Nats-Msg-Id:4"), expected);
    }
    assert_eq!(shell.run("ringbolt stream consume S c -n 1"), "1 s.a 1\n");
    shell.0.restart();
    assert_eq!(shell.run("ringbolt stream consume S c --raw"), "2\n3\nfour\n");
    assert_eq!(shell.run("ringbolt stream read S --from 2 --subject s.a"), "2 s.a 2\n3 s.a 3\n");
    assert_eq!(shell.run("ringbolt stream get S 4"), "four");
    shell.fails("ringbolt stream consume S c --subject s.a", 2, "another --subject");
    for follower in ["consume S c", "read S --from 6"] {
        let line =
            format!("ringbolt stream {follower} -fn 1 --raw & ringbolt stream pub s.a new >&2; wait $!");
        assert_eq!(shell.run(&line), "new\n");
    }
}

#[test]
fn streams_are_configured_listed_and_deleted() {
    let shell = Shell::start(&[]);
    let limits = "--max-age 1h --max-bytes 1MiB --max-msgs 9";
    shell.run(&format!("ringbolt stream add S a b --storage memory --retention workqueue {limits}"));
    let config = &shell.json("ringbolt stream info S")[0]["config"];
    let values = ["storage", "max_age", "max_bytes", "max_msgs", "retention"].map(|key| &config[key]);
    assert_eq!(json!(values), json!(["memory", 3_600_000_000_000_u64, 1 << 20, 9, "workqueue"]));
    assert_eq!(
        shell.run("ringbolt stream list"),
        "NAME  MESSAGES  BYTES  SUBJECTS  NUM_REPLICAS\nS     0         0      a,b       1\n"
    );
    shell.run("ringbolt stream pub a 1; ringbolt stream pub b 2");
    shell.fails("ringbolt stream purge S", 2, "--force");
    shell.fails("ringbolt stream purge S --subject '' --force", 2, "");
    assert_eq!(shell.json("ringbolt stream purge S --subject a --force"), [json!({"purged": 1})]);
    shell.fails("ringbolt stream get S 1", 5, "no message 1");
    assert_eq!(shell.json("ringbolt stream consume S c")[0]["sequence"], 2);
    shell.run("ringbolt stream rm S --consumer c --force");
    assert!(shell.run("ringbolt stream info S").contains("state.consumer_count: 0\n"));
    shell.run("ringbolt stream rm S --force");
    shell.fails("ringbolt stream read S", 5, "not found");
    shell.fails("ringbolt stream pub a 1", 5, "no stream");
}

#[test]
fn buckets_keep_revisions_and_report_changes() {
    let shell = Shell::start(&[]);
    shell.run("ringbolt kv add B --history 5; ringbolt kv put B k one --create");
    let watch = shell.listen("ringbolt kv watch B -n 3");
    shell.fails("ringbolt kv put B k x --create", 1, "cannot set k");
    shell.fails("ringbolt kv put B k x --revision 7", 1, "cannot set k");
    shell.run("echo two | ringbolt kv put B k --revision 1");
    assert_eq!(shell.run("ringbolt kv get B k; ringbolt kv list; ringbolt kv list B"), "two\nB\nk\n");
    assert_eq!(shell.json("ringbolt kv get B k")[0]["revision"], 2);
    shell.run("ringbolt kv del B k");
    shell.fails("ringbolt kv get B k", 5, "no key k");
    let history = "1 put k one\n2 put k two\\n\n3 delete k \n";
    assert_eq!([watch.exits(0), shell.run("ringbolt kv history B k")], [history; 2]);
    shell.run("ringbolt kv del B k --purge");
    assert_eq!(shell.json("ringbolt kv info B")[0]["state"]["messages"], 1);
    shell.run("ringbolt kv rm B --force");
    shell.fails("ringbolt kv get B k", 5, "bucket B");
}

#[test]
fn server_without_streams_is_not_mistaken_for_a_missing_key() {
    let shell = Shell::start(&["--streams-directory", ""]);
    for line in ["ringbolt stream list", "ringbolt kv get B k"] {
        shell.fails(line, 1, "--streams-directory");
    }
}

#[test]
fn read_ends_when_the_remaining_messages_are_purged() {
    let shell = Shell::start(&[]);
    shell.run("ringbolt stream add S s --storage memory");
    shell.run("seq -f %04000g 600 | ringbolt pub s --lines; ringbolt stream pub s last");
    // The full pipe holds the command within its first pull.
    let rest = shell.run("ringbolt stream read S | { read; ringbolt stream purge S --force >&2; wc -l; }");
    assert!(rest.trim().parse::<u32>().unwrap() < 600, "{rest}");
}

#[test]
fn long_output_is_whole_and_a_follower_holds_back_no_line() {
    let shell = Shell::start(&[]);
    shell.run(
        r"ringbolt stream add S s --storage memory
        { seq 3000; printf '%09000d\n' 0; printf 'é\e\xff\n'; } >sent
        ringbolt stream pub s --lines <sent >acks; [[ $(wc -l <acks) = 3002 ]]
        ringbolt stream read S --raw | cmp - sent",
    );
    let mut follower =
        shell.command("ringbolt stream read S -fn 3003").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.nth(3001).unwrap(), r"3002 s é\u{1b}\xff");
    shell.run("ringbolt stream pub s last -H A:b");
    assert_eq!(Vec::from_iter(lines), ["3003 s last", "  A: b"]);
    assert!(follower.wait().unwrap().success());
    shell.fails("ringbolt stream read S -n 1 >/dev/full", 1, "cannot write the output");
}

#[test]
fn following_consumer_outlasts_a_stalled_server() {
    let shell = Shell::start(&["--pid-file", "pid"]);
    shell.run("ringbolt stream add S s --storage memory; printf %0200000d 0 | ringbolt stream pub s");
    // The server stops while the command prints. On a busy machine, the command may time out before that.
    shell.run(
        r#"stall() {
            grep -qm1 000 <(head -c 999) || return
            kill -STOP $(<pid); touch stalled; grep -q Retrying; kill -CONT $(<pid); cat
        }
        until timeout 100 "$PROGRAM" --timeout 500ms stream consume S c -fn 1 2>&1 | stall; do
            [[ ! -e stalled ]]; ((SECONDS < 60))
        done"#,
    );
}

#[test]
fn edit_changes_only_what_is_given_and_asks_before_deleting() {
    let shell = Shell::start(&["--shards", "2"]);
    let config = json!({"name": "S", "subjects": ["a"], "max_msgs": 9, "metadata": {"team": "x"}});
    shell.run(&format!("ringbolt request '$JS.API.STREAM.CREATE.S' '{config}'"));
    shell.run("seq 3 | ringbolt stream pub a --lines");
    let mut expected = shell.json("ringbolt stream info S")[0]["config"].take();
    (expected["subjects"], expected["max_msgs"]) = (json!(["a", "b"]), json!(-1));
    assert_eq!(
        shell.json("ringbolt stream edit S --subjects a,b --max-msgs unlimited")[0]["config"],
        expected
    );
    for flag in ["--max-msgs 1", "--max-bytes 9", "--max-age 1s", "--retention interest"] {
        shell.fails(&format!("ringbolt stream edit S {flag}"), 2, "--force");
    }
    shell.fails("ringbolt stream edit S", 2, "a setting");
    shell.fails("ringbolt stream edit T --discard new", 5, "not found");
    shell.run("ringbolt stream edit S --max-msgs 2 --max-age 110s --force");
    assert_eq!(shell.run("ringbolt stream read S --raw"), "2\n3\n");
}

#[needs(script)]
#[test]
fn info_has_units_for_people_and_every_field_in_a_pipe() {
    let shell = Shell::start(&[]);
    shell.run(
        r"ringbolt stream add S s --max-age 90d --max-bytes 1GiB --max-msgs 1002003
        ringbolt stream edit S --description $'a\e[2J'
        prints 0 'config.max_age: 7776000000000000' ringbolt stream info S
        prints 0 'a?u{1b}*90d*1.0 GiB*1,002,003*unlimited' ringbolt stream info S --pretty",
    );
    let shown = shell.run(r#"script -qec '"$PROGRAM" stream info S --timeout 60s' /dev/null"#);
    assert!(shown.replace('\r', "").ends_with(&shell.run("ringbolt stream info S --pretty")), "{shown}");
}

#[test]
fn keys_expire_after_their_own_ttl() {
    let shell = Shell::start(&[]);
    shell.run(
        "ringbolt kv add OLD; ringbolt kv add B --marker-ttl 1m
        prints 1 --marker-ttl ringbolt kv put OLD k v --ttl 1s
        ringbolt stream edit KV_OLD --marker-ttl 1m; ringbolt kv put OLD k v --ttl 1s
        ringbolt kv put B renewed v --ttl 1h --create; ringbolt kv put B renewed v --ttl 1s --revision 1
        ringbolt kv put B created v --ttl 1s --create; ringbolt kv put B kept v
        ringbolt kv put B purged v; ringbolt kv del B purged --purge --ttl 1s
        for words in 'get OLD k' 'get B renewed' 'get B created' 'history B purged'; do
            await prints 5 'no key' ringbolt kv $words
        done",
    );
    assert_eq!(shell.run("ringbolt kv list B"), "kept\n");
}

#[needs(ip, namespaces)]
#[test]
fn domain_reaches_the_storage_of_a_hub() {
    isolated(
        "serve --streams-directory hub --streams-domain hub --name hub --leaf 127.0.0.1:7422 \
            --native 127.0.0.1:7701 --nats off --admin off
        serve --streams-directory leaf --streams-domain leaf --leaf-remote-urls nats://127.0.0.1:7422
        await ringbolt stream add S s --domain hub
        context add far --domain hub --select
        await ringbolt stream pub s one; ringbolt consumer add S c; prints 0 one ringbolt consumer next S c
        ringbolt kv add B; ringbolt kv put B k value; prints 0 value ringbolt kv get B k
        ringbolt object add O; echo data | ringbolt object put O --name n
        prints 0 data ringbolt object get O n
        prints 0 'KV_B*OBJ_O*S' ringbolt stream list -s 127.0.0.1:7701
        prints 5 'not found' ringbolt stream info S --domain ''
        prints 1 'domain typo' ringbolt stream list --domain typo
        prints 2 --domain ringbolt task list --domain hub",
    );
}
