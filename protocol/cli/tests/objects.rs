//! `object`.

use crate::support::Shell;

#[test]
fn objects_survive_a_crash_and_never_replace_a_file_unasked() {
    let mut shell = Shell::start(&["--shards", "2"]);
    shell.run("ringbolt object add O; head -c 3000000 /dev/urandom >big; ringbolt object put O big");
    let watch = shell.listen("ringbolt object watch O -n 3");
    shell.run(
        "ringbolt object put O --name 'an empty one'; ringbolt object get O 'an empty one' | cmp - /dev/null",
    );
    shell.run("ringbolt object del O 'an empty one'");
    assert_eq!(watch.exits(0), "put 3000000 big\nput 0 an empty one\ndelete 0 an empty one\n");
    shell.0.restart();
    shell.run(
        "ringbolt object get O big | cmp - big; ringbolt object get O big -O copy; cmp copy big
        echo old >copy; prints 2 --force ringbolt object get O big -O copy; grep old copy
        ringbolt object get O big -O copy --force; cmp copy big
        prints 0 '2.9 MiB*SHA-256' ringbolt object info O big --pretty
        prints 2 --name ringbolt object put O
        prints 2 'cannot read .' ringbolt object put O . --name big
        for action in get info del; do prints 5 'no object' ringbolt object $action O 'an empty one'; done",
    );
    assert_eq!(shell.json("ringbolt object list O")[0]["size"], 3_000_000);
    shell.run("ringbolt stream purge OBJ_O --subject '$O.O.C.>' --force");
    shell.run("prints 1 big ringbolt object get O big -O copy --force; cmp copy big");
    assert_eq!(
        shell.run("ringbolt object list; ringbolt object rm O --force >&2; ringbolt object list"),
        "O\n"
    );
}

#[test]
fn interrupted_upload_keeps_the_old_object_and_leaves_no_chunks() {
    Shell::start(&[]).run(
        r#"ringbolt object add O; echo old | ringbolt object put O --name n; mkfifo in
        "$PROGRAM" --timeout 60s object put O in --name n &
        exec 3>in; head -c 1000000 /dev/zero >&3
        kill $!; if wait $!; then exit 1; fi
        prints 0 old ringbolt object get O n
        prints 0 $'state.messages: 2\n' ringbolt object info O"#,
    );
}

#[test]
fn refused_upload_leaves_no_chunks() {
    let shell = Shell::start(&["--shards", "2"]);
    shell.run("ringbolt object add O --max-bytes 1MB; head -c 2000000 /dev/zero >big");
    for _ in 0..8 {
        shell.fails("ringbolt object put O big", 1, "maximum bytes");
        assert_eq!(shell.json("ringbolt stream info OBJ_O")[0]["state"]["messages"], 0);
    }
}

#[test]
fn prune_removes_only_idle_uploads_and_one_that_goes_on_keeps_the_old_object() {
    Shell::start(&[]).run(
        r#"ringbolt object add O; echo old | ringbolt object put O --name n; mkfifo in
        has() { prints 0 "state.messages: $1"$'\n' ringbolt object info O; }
        for is_killed in true false; do
            "$PROGRAM" --timeout 60s object put O in --name n 2>log &
            exec 3>in; head -c 300000 /dev/zero >&3; await has 4
            if $is_killed; then kill -KILL $!; fi
            prints 0 '0 removed, 1 kept' ringbolt object prune O
            await prints 0 '1 removed, 0 kept' ringbolt object prune O --idle 1s
            exec 3>&-; if wait $!; then exit 1; fi
            has 2; prints 0 old ringbolt object get O n
        done
        grep 'start it again' log
        prints 2 'at least 1s' ringbolt object prune O --idle 1ms"#,
    );
}
