//! Many messages from one command: `pub --count` and `stream pub --lines`.

use crate::support::{Shell, isolated};
use ringbolt_needs::needs;

#[test]
fn count_numbers_the_subject_the_headers_and_the_text() {
    let shell = Shell::start(&[]);
    let listener = shell.listen("ringbolt sub 'a.*' -n 5");
    shell.run("ringbolt pub 'a.{{Count}}' 'n={{ Count }}' -H 'Id:{{Count}}' --count 2 --sleep 1ms");
    shell.run(r"ringbolt pub a.b '{{Count}}'; printf '\xff' | ringbolt pub a.b -n 2");
    assert_eq!(
        listener.exits(0),
        "a.1 n=1\n  Id: 1\na.2 n=2\n  Id: 2\na.b {{Count}}\na.b \\xff\na.b \\xff\n"
    );
    shell.fails("ringbolt pub a x --count 2 --lines", 2, "--lines");
    shell.fails("ringbolt pub a x --sleep 1s", 2, "--count");
}

#[test]
fn lines_share_syncs_and_keep_their_order() {
    let shell = Shell::start(&["--shards", "2"]);
    shell.run("ringbolt stream add S s; seq 3000 | ringbolt stream pub s --lines >acks");
    let metrics = ureq::Agent::from(ureq::Agent::config_builder().proxy(None).build());
    shell.run(
        "seq -f 'Stored in S as %g' 3000 | cmp - acks; ringbolt stream read S --raw | cmp - <(seq 3000)",
    );
    let mut page = metrics.get(format!("http://{}/metrics", shell.0.admin)).call().unwrap();
    let page = page.body_mut().read_to_string().unwrap();
    let rows = page.lines().filter(|row| row.starts_with("ringbolt_stream_flushes_total"));
    let flushes: u32 = rows.map(|row| row.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum();
    assert!((1..2500).contains(&flushes), "{flushes}");
}

#[test]
fn line_is_confirmed_before_the_next_one_arrives() {
    Shell::start(&[]).run(
        r"ringbolt stream add S s
        { printf 'a\nb\nc'; await grep -q 'as 2' acks; } | ringbolt stream pub s --lines >acks
        grep 'as 3' acks",
    );
}

#[test]
fn failed_lines_are_named() {
    let shell = Shell::start(&["--payload-bytes-max", "4KiB"]);
    shell.run(
        r"printf 'a\n%100s\nb\n' >in; printf 'c\n%5000s\nd\n' >long
        prints 5 'stored: none*no stream stores s' ringbolt stream pub s --lines <in
        ringbolt stream add S s; ringbolt stream edit S --max-msg-size 50
        prints 1 'Line 2: *after line 3*stored: 1, 3' ringbolt stream pub s --lines <in
        prints 1 'Line 2: *after line 2' ringbolt stream pub s --lines --window 1 <in
        prints 2 'stored: 1*line 2 exceeds' ringbolt stream pub s --lines <long",
    );
    assert_eq!(shell.run("ringbolt stream read S --raw"), "a\nb\na\nc\n");
}

#[needs(ip, namespaces)]
#[test]
fn lines_continue_in_order_after_a_leader_change() {
    isolated(
        r#""$SERVER" cluster start --streams; ringbolt stream add S s --replicas 3
        {
            seq 500; await grep -q 'as 500' acks
            ringbolt request '$JS.API.STREAM.LEADER.STEPDOWN.S' '' | grep success >&2; seq 501 1000
        } | ringbolt stream pub s --lines >acks
        ringbolt stream read S --raw | cmp - <(seq 1000)"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn graceful_restart_leaves_no_gap_between_lines() {
    isolated(
        r#"serve --streams-directory data; server=$!
        for name in a b c; do
            ringbolt stream add $name $name
            ringbolt stream pub $name --lines < <(seq 10000) >$name & publisher=$!
            await test -s $name; kill $server; wait $server; serve --streams-directory data; server=$!
            status=0; wait $publisher || status=$?
            ringbolt stream read $name --raw >stored; count=$(wc -l <stored)
            seq $count | cmp - stored
            ((status == 0 && count == 10000 || status == 4 && count >= $(wc -l <$name)))
        done"#,
    );
}
