//! `task`, and `reply` in ack groups.

use crate::support::{Background, Shell, isolated, objects};
use ringbolt_needs::needs;

pub fn shell() -> Shell {
    Shell::start(&["--shards", "2"])
}

/// Starts a worker of the capability `work`, and saves its process id in the file `worker`.
pub fn work(shell: &Shell, flags: &str) -> Background {
    shell.listen(&format!(r#"echo $$ >worker; exec "$PROGRAM" --timeout 60s task work work {flags}"#))
}

pub fn await_file(shell: &Shell, name: &str) {
    shell.run(&format!("timeout 60 sh -c 'until test -s {name}; do sleep 0.02; done'"));
}

pub fn stop(shell: &Shell, worker: Background) {
    shell.run("kill -TERM $(<worker)");
    worker.exits(0);
}

#[test]
fn script_turns_input_into_a_result_with_progress() {
    let shell = shell();
    assert_eq!(shell.run("ringbolt task submit work ahoy --id 'a b' --order-key k --priority high"), "a b\n");
    shell.fails("ringbolt task result 'a b' --within 50ms", 4, "has not ended");
    let watch = shell.listen("set -o pipefail; ringbolt task watch 'a b' --json | tee updates");
    // Progress that is still unsent when the script ends is dropped, so the script waits until it is seen.
    let script = r#"echo "$TASK_ID/$TASK_ATTEMPT/$TASK_KEY/$TASK_CAPABILITY" >&2
        until grep -q /k/work updates; do sleep 0.02; done; tr a-z A-Z"#;
    let worker = work(&shell, &format!("--name w1 --command '{script}'"));
    assert_eq!(shell.run("ringbolt task result 'a b'"), "AHOY");
    let updates = objects(&watch.exits(0));
    assert!(updates.iter().any(|update| update["progress"] == "a b/1/k/work"), "{updates:?}");
    assert_eq!(updates.last().unwrap()["state"], "completed");
    let status = &shell.json("ringbolt task get 'a b'")[0];
    assert_eq!([&status["result"], &status["worker"]], ["AHOY", "w1"]);
    // The input and the output are larger than a pipe.
    shell.run("head -c 900000 /dev/zero >big; ringbolt task submit work --file big --wait | cmp - big");
    assert_eq!(shell.json("ringbolt task list").len(), 2);
    shell.fails("ringbolt task cancel 'a b'", 1, "already completed");
    shell.fails("ringbolt task get other", 5, "no task");
    shell.fails("ringbolt task submit 'a b' x", 2, "capability");
    stop(&shell, worker);
}

#[test]
fn failing_script_is_retried_and_the_end_of_its_errors_is_the_reason() {
    let shell = shell();
    let script = r#"test "$TASK_ID" = big && exec yes; seq 5000 >&2; echo "try $TASK_ATTEMPT" >&2; exit 3"#;
    let worker = work(&shell, &format!("--attempts 2 --backoff 10ms --command '{script}'"));
    shell.fails("ringbolt task submit work x --wait", 1, "4999 5000 try 2 (exit status: 3)");
    shell.fails("ringbolt task submit work x --id big --wait", 1, "(rejected): the output exceeds");
    stop(&shell, worker);
}

#[test]
fn failed_task_shows_its_errors_and_is_retried() {
    let shell = shell();
    let script = r#"test -e fixed && exec echo "$(cat) $TRACEPARENT/$TASK_HEADERS"
        seq 900 >&2; echo 10ms; exit 75"#;
    let worker = work(&shell, &format!("--attempts 2 --backoff 1h..2h --command '{script}'"));
    shell.fails("ringbolt task call work in --id a -H traceparent:t", 1, "exhausted");
    let text = shell.run("ringbolt task get a --capability work");
    assert!(text.contains("attempt 2 on work (failed): ") && text.contains("\n  1\n  2\n"), "{text}");
    assert_eq!(shell.json("ringbolt task get a")[0]["errors"][1]["attempt"], 2);
    shell.run("prints 0 'a already exists (failed)' ringbolt task submit work in --id a");
    shell.run("prints 1 'exists with another input' ringbolt task call work other --id a");
    assert_eq!(shell.json("ringbolt task submit idle x")[0]["existed"], false);
    assert_eq!(shell.json("ringbolt task list --state failed --capability work").len(), 1);
    shell.fails("ringbolt task list --state broken", 2, "failed or canceled");
    assert!(shell.run("touch fixed; ringbolt task retry a --deadline 1h").ends_with("generation 2\n"));
    assert_eq!(shell.run("ringbolt task result a"), "in t/traceparent: t\n");
    shell.fails("ringbolt task retry a", 1, "completed");
    stop(&shell, worker);
}

#[test]
fn attempt_ends_with_its_program_or_its_timeout() {
    let shell = shell();
    let worker = work(&shell, r#"--attempts 1 --command 'eval "$(cat)"'"#);
    for child in ["sleep 300 >/dev/null", "sleep 300"] {
        let call = format!("ringbolt task call work '{child} & echo $! >child; echo done' --deadline 60s");
        assert_eq!(shell.run(&format!("{call}; kill $(<child)")), "done\n");
    }
    shell.fails("ringbolt task call work 'sleep 300' --id a --attempt-timeout 200ms", 1, "exhausted");
    assert_eq!(shell.json("ringbolt task get a")[0]["errors"][0]["cause"], "timeout");
    stop(&shell, worker);
}

#[test]
fn cancel_ends_the_script_and_its_children() {
    let shell = shell();
    let mut worker = work(&shell, "--command 'sleep 600 & echo $! >child; wait'");
    shell.run("ringbolt task submit work x --id a");
    await_file(&shell, "child");
    assert_eq!(shell.run("ringbolt task cancel a"), "Canceled\n");
    worker.await_note("Task a, attempt 1: stopped");
    shell.run("! grep -qs '^State:.[^Z]' /proc/$(<child)/status");
    shell.fails("ringbolt task result a", 1, "canceled");
    stop(&shell, worker);
}

#[test]
fn first_interrupt_finishes_running_jobs_and_the_second_hands_them_back() {
    let shell = shell();
    let flags = "--command 'echo x >started-$TASK_ID; until test -e go-$TASK_ID; do sleep 0.02; done; cat'";
    for id in ["a", "b"] {
        let mut worker = work(&shell, flags);
        shell.run(&format!("ringbolt task submit work done --id {id}"));
        await_file(&shell, &format!("started-{id}"));
        shell.run("kill -INT $(<worker)");
        worker.await_note("Finishing");
        shell.run(if id == "a" { "touch go-a" } else { "kill -INT $(<worker)" });
        worker.exits(i32::from(id == "b"));
    }
    assert_eq!(shell.run("ringbolt task result a"), "done");
    let worker = work(&shell, "--command 'printf $TASK_ATTEMPT'");
    assert_eq!(shell.run("ringbolt task result b"), "1");
    stop(&shell, worker);
}

#[test]
fn setup_changes_the_settings_and_missing_streams_are_explained() {
    let settings = &shell().json("ringbolt task setup --max-age 1h")[0];
    assert_eq!(*settings, serde_json::json!({ "replicas": 1, "max_age": "1h" }));
    Shell::start(&["--streams-directory", ""]).fails("ringbolt task submit a b", 1, "--streams-directory");
}

#[test]
fn reply_answers_and_acknowledges_a_job() {
    let shell = shell();
    // With one slot, the second job arrives only if the first was acknowledged.
    let worker = shell.listen("ringbolt reply job result -q 'w;ack;prefetch=1;wait=1h' -n 2");
    assert_eq!(shell.run("ringbolt request job a; ringbolt request job b"), "resultresult");
    worker.exits(0);
    let results = shell.listen("ringbolt sub results --raw -n 2");
    let worker = shell.listen("ringbolt reply stored result -q 'd;ack;durable;prefetch=1;wait=1h' -n 2");
    shell.run("seq 2 | ringbolt stream pub stored --lines -H Ringbolt-Result:results");
    worker.exits(0);
    assert_eq!(results.exits(0), "result\nresult\n");
}

#[test]
fn killed_worker_or_service_takes_its_program_with_it() {
    let shell = Shell::start(&[]);
    // The sleep is a child of the program, and holds the lock for as long as it lives.
    let program = "exec 9>lock; flock 9; sleep 45 & kill -KILL $PPID; wait";
    for (worker, job) in [("task work a", "task submit a x"), ("reply a", "pub a x --reply b")] {
        let worker = shell.listen(&format!("ringbolt {worker} --command '{program}'"));
        shell.run(&format!("ringbolt {job}"));
        worker.exits(137);
        shell.run("flock --timeout 30 lock true");
    }
}

#[test]
fn exit_status_65_rejects_a_task_without_retries() {
    Shell::start(&[]).run(
        r#""$PROGRAM" --timeout 60s task work a --command 'echo ran >>runs; echo no URL >&2; exit 65' &
        trap 'kill $!' EXIT
        prints 1 'no URL' ringbolt task submit a x --wait
        [[ $(<runs) = ran ]]"#,
    );
}

#[test]
fn submission_that_times_out_names_its_random_id() {
    let shell = Shell::start(&["--pid-file", "pid"]);
    // The server stops once the command has connected, which is when that opens its input.
    shell.run(
        r#"mkfifo input
        until test -e stopped; do
            "$PROGRAM" --timeout 1s task submit work --file input 2>log & submitter=$!
            timeout 10 bash -c 'exec >input; kill -STOP $(<pid); touch stopped; echo ahoy' || continue
            wait $submitter || echo $? >status
        done
        kill -CONT $(<pid)"#,
    );
    assert_eq!(shell.run("cat status"), "4\n");
    let id = shell.run(r"sed -n 's/.*repeat this with --id //p' log");
    shell.run(&format!("ringbolt task submit work ahoy --id {id}"));
    let tasks = shell.json("ringbolt task list");
    assert_eq!(Vec::from_iter(tasks.iter().map(|task| &task["id"])), [id.trim_end()]);
}

#[needs(ip, namespaces)]
#[test]
fn worker_starts_once_a_stalled_cluster_answers_again() {
    isolated(
        r#""$SERVER" cluster start --streams >nodes; ringbolt task submit a ahoy --id first
        others=$(awk 'NR > 2 { print $2 }' nodes); kill -STOP $others
        # On a busy machine, the connection itself may time out.
        work() { "$PROGRAM" -s $(awk 'NR == 2 { print $4 }' nodes) --timeout 2s task work b --command cat; }
        until work || (($? != 3)); do :; done 2>log &
        await grep -q Retrying log; kill -CONT $others; await grep -q Listening log
        await prints 0 ahoy ringbolt task submit b ahoy --id second --wait"#,
    );
}

#[test]
fn stop_timeout_hands_the_task_back_without_using_an_attempt() {
    let shell = shell();
    let program = r#"trap "echo half; exit 0" TERM; echo x >started; sleep 100 & wait"#;
    let worker = work(&shell, &format!("--attempts 1 --stop-timeout 50ms --command '{program}'"));
    shell.run("ringbolt task submit work x --id a");
    await_file(&shell, "started");
    stop(&shell, worker);
    let worker = work(&shell, "--command 'printf $TASK_ATTEMPT'");
    assert_eq!(shell.run("ringbolt task result a"), "1");
    stop(&shell, worker);
}

#[needs(ip, namespaces)]
#[test]
fn worker_as_process_1_reaps_orphans_and_stops_in_order() {
    // A zombie keeps its entry in /proc.
    isolated(
        r#"serve --streams-directory data
        program='orphan=$(sleep 0.1 >/dev/null & echo $!)
            while test -e /proc/$orphan; do sleep 0.02; done; kill -TERM 1; echo reaped'
        unshare --pid --fork --mount-proc "$PROGRAM" --timeout 60s task work work --command "$program" &
        prints 0 reaped ringbolt task call work x
        wait $!"#,
    );
}
