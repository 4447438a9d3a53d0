//! `reply --command`.

use crate::support::Shell;

#[test]
fn program_gets_the_request_as_data_and_its_failure_reaches_the_caller() {
    let shell = Shell::start(&[]);
    let service = shell.listen(
        r#"ringbolt reply 'do.*' -n 4 >/dev/null --command 'case $NATS_REQUEST_SUBJECT in
            do.fail) printf "no\r\nway" >&2; exit 3;;
            do.flood) yes;;
            do.name) echo "$NATS_REQUEST_BODY";;
            *) touch "$NATS_REQUEST_SUBJECT"; cat;;
        esac'"#,
    );
    shell.run("ringbolt pub do.stray x");
    shell.fails("ringbolt request do.fail x", 1, "no way (exit status: 3)");
    shell.fails("ringbolt request do.flood x", 1, "exceeds");
    assert_eq!(shell.run("ringbolt request do.name '$(echo x)'"), "$(echo x)\n");
    shell.run("head -c 300000 /dev/urandom >in; ringbolt request do.copy <in | cmp - in; test ! -e do.stray");
    service.exits(0);
    shell.fails("ringbolt reply a --command 'echo {{1}}'", 2, "no templates");
}

#[test]
fn slow_job_and_the_one_behind_it_run_once_and_a_failed_one_again() {
    let shell = Shell::start(&[]);
    let service = shell.listen(
        r#"ringbolt reply jobs -q 'w;ack;wait=3s' -n 4 >/dev/null --command 'read job; echo $job >>runs
            case $job in 1) sleep 4;; 3) ! mkdir failed;; esac'"#,
    );
    shell.run("seq 2 | ringbolt pub jobs --lines; await grep -q 2 runs; ringbolt pub jobs 3");
    service.exits(0);
    assert_eq!(shell.run("cat runs"), "1\n2\n3\n3\n");
}

#[test]
fn job_runs_once_while_nobody_reads_its_errors() {
    let shell = Shell::start(&[]);
    let service = shell.listen(
        r#"ringbolt reply jobs -q 'w;ack;wait=3s' -n 2 >/dev/null --command 'cat >>runs; seq 30000 >&2' \
            2> >(read -r line; echo "$line" >&2; await test -s runs; sleep 5; touch resumed; cat >errors)"#,
    );
    shell.run("ringbolt pub jobs 1; await test -e resumed; ringbolt pub jobs 2");
    service.exits(0);
    assert_eq!(shell.run("cat runs"), "12");
}

#[test]
fn signal_ends_the_running_program() {
    let shell = Shell::start(&[]);
    let service = shell.listen("ringbolt reply a --command 'echo $$ >pid; kill $PPID; exec sleep 100'");
    shell.run("ringbolt pub a x --reply b");
    service.exits(1);
    shell.run("test ! -e /proc/$(<pid)");
}

#[test]
fn program_writes_more_than_its_pipes_hold_while_it_reads() {
    let shell = Shell::start(&[]);
    let service =
        shell.listen("ringbolt reply a -n 1 >/dev/null --command 'seq 999 >&2; cat; exec >&-; seq 9 >&2'");
    shell.run("seq 100000 >sent; ringbolt request a <sent | cmp - sent");
    service.exits(0);
}
