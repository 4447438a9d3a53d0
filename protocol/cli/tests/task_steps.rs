//! `job`, and the `task` commands for output, signals, limits, schedules and many tasks.

use crate::support::{Shell, isolated, objects};
use crate::tasks::{await_file, shell, stop, work};
use ringbolt_needs::needs;

/// Runs the lines while a worker of the capability `work` runs the program.
#[track_caller]
pub fn with_worker(flags: &str, program: &str, lines: &str) -> String {
    let shell = shell();
    let program = format!("set -e; ringbolt() {{ \"$PROGRAM\" \"$@\"; }}\n{program}");
    std::fs::write(shell.0.directory.path().join("program"), program).unwrap();
    let worker = format!("\"$PROGRAM\" --timeout 60s task work work {flags} --command 'sh program'");
    shell.run(&format!("{worker} &\ntrap \"kill $!\" EXIT\n{lines}"))
}

#[test]
fn program_fans_out_and_waits_for_approval_on_one_slot() {
    let program = r#"test "$TASK_PARENT$TASK_TENANT" = at && exec tr a-z A-Z
        case $TASK_WOKEN in
        '') for word in $(cat); do ringbolt job spawn work $word; done
            ringbolt job suspend --children ;;
        children) ringbolt job children | ringbolt job checkpoint
            ringbolt job write asking
            ringbolt job suspend --signal approval --for 30d --note 'Send it?' || true ;;
        signal) echo $(ringbolt job state) $TASK_STEP $TASK_SIGNAL $(ringbolt job received); exit ;;
        esac
        touch went-on"#;
    let lines = "ringbolt task submit work 'fair winds' --id a --tenant t
        await prints 0 'a  *suspended*signal approval, until' ringbolt task list --state suspended
        prints 0 'note: Send it?*step 2, attempt 1 on work started*a-1-*completed' ringbolt task get a
        [[ $(ringbolt task output a --no-follow) = asking ]]
        prints 0 'waiting for the signal approval' ringbolt task signal a aproval
        ringbolt task answer a $(ringbolt task question a) yes; ringbolt task result a; test ! -e went-on";
    assert_eq!(with_worker("", program, lines), "a\nAnswered\nFAIR WINDS 3 approval yes\n");
}

#[test]
fn program_pauses_its_capability_and_continues_from_its_checkpoint() {
    let program = r#"test "$(cat)" = bad && ringbolt job suspend --signal ''
        test "$(ringbolt job state)" || { ringbolt job checkpoint half; ringbolt job pause 1h; }
        echo $TASK_SOCKET >socket; echo $(ringbolt job state) $TASK_ATTEMPT"#;
    let lines = "ringbolt task submit work x --id a
        await prints 0 'paused_until: 2' ringbolt task limits work
        ringbolt task resume work; ringbolt task result a
        prints 1 'rejected*is empty' ringbolt task call work bad
        TASK_SOCKET=$(<socket) prints 1 'the job has ended' $PROGRAM job checkpoint late
        prints 2 'task work' $PROGRAM job state";
    assert_eq!(with_worker("--attempts 1", program, lines), "a\nResumed\nhalf 1\n");
}

#[needs(script)]
#[test]
fn output_is_followed_live_and_is_harmless_on_a_terminal() {
    let shell = shell();
    let script = r#"printf "\033[2J\303"; until test -e go; do sleep 0.02; done; printf "\251"; exit 1"#;
    let worker = work(&shell, &format!("--stream --attempts 2 --backoff 10ms --command '{script}'"));
    shell.run("ringbolt task submit work x --id a");
    let viewer = shell.listen("echo Listening on >&2; ringbolt task output a >seen 2>notes");
    await_file(&shell, "seen");
    shell.run("touch go");
    viewer.exits(1);
    stop(&shell, worker);
    assert_eq!(shell.run("cat seen"), "\x1b[2Jé");
    shell.run("prints 0 'attempt 1*attempt 2*failed: exhausted' cat notes");
    let events = objects(&shell.run("! ringbolt task output a --json"));
    assert_eq!([&events[0]["event"], &events[2]["data"]], ["start", "é"]);
    let resume = format!("! ringbolt task output a --cursor {}", events[1]["cursor"]);
    assert_eq!(shell.run(&resume), "é\x1b[2Jé");
    shell.fails("ringbolt task output a --cursor nonsense", 2, "ursor");
    shell.fails("ringbolt task output b", 5, "no task");
    let shown = shell.run("script -qc '$PROGRAM task output a' /dev/null");
    assert!(!shown.contains('\x1b') && shown.contains("[2Jé\r\nGeneration"), "{shown:?}");
}

#[test]
fn user_finds_out_why_tasks_failed_and_reruns_only_those() {
    let lines = "for number in $(seq 50); do ringbolt task submit work 'no quota' >>ids; done
        ringbolt task submit idle x --deadline 100ms >>ids
        prints 1 bug ringbolt task call work bug
        await prints 0 'expired: ' ringbolt task list --capability idle
        prints 0 'latest 20' ringbolt task list --state failed
        prints 0 '50  *work  *failed  rejected: no quota' ringbolt task list --state failed --count
        prints 0 '50  *work  *failed  rejected: no quota' ringbolt task list --error quota --count
        prints 0 '1  *idle  *failed  expired: no worker' ringbolt task list --since 1h --count
        prints 2 'select tasks' ringbolt task retry
        prints 2 'select tasks' ringbolt task cancel --dry-run
        prints 2 'cannot be used' ringbolt task retry a --error quota
        prints 0 'Would retry 50 tasks' ringbolt task retry --error quota --since 1h --dry-run
        touch fixed; ringbolt task retry --error quota
        await prints 0 '50  *work  *completed' ringbolt task list --count
        ringbolt task list --state failed --json | wc -l";
    assert_eq!(with_worker("", "test -e fixed || { cat >&2; exit 65; }", lines), "Retried 50 tasks\n2\n");
}

#[test]
fn delays_limits_and_schedules_are_set_and_shown() {
    Shell::start(&[]).run(
        "ringbolt task submit work x --id a --delay 1h --tenant t
        ringbolt task submit part x --id b --parent a --start 2090-01-01T01:00:00+01:00
        prints 0 'b  *delayed*until 2090-01-01T00:00:00Z' ringbolt task list --parent a
        prints 0 'Would cancel 2 tasks' ringbolt task cancel --state delayed --dry-run
        prints 0 'Canceled 2 tasks' ringbolt task cancel --tenant t
        prints 0 'Retried 2 tasks' ringbolt task retry --state canceled
        prints 0 'rate: 100/1m' ringbolt task limits work --rate 100/60s
        ringbolt task limits work --tenant t --tenant-tasks 5
        prints 0 'tenants.t.tasks: 5' ringbolt task limits work --tenant t
        prints 2 100/1m ringbolt task limits work --rate fast
        prints 0 'Paused until' ringbolt task pause work 1h
        ringbolt task schedule work nightly @daily x --tenant t
        prints 2 never ringbolt task schedule work other never x
        prints 0 'work  *nightly  @daily' ringbolt task schedules
        ringbolt task unschedule work nightly
        prints 5 'no schedule' ringbolt task unschedule work nightly
        prints 0 'output.max_age: 1h' ringbolt task setup --output-max-age 1h --output-max-bytes 1MiB",
    );
}

#[test]
fn errors_that_differ_in_ids_and_numbers_are_counted_together() {
    let lines = "for code in 429 429 429 500; do prints 1 $code ringbolt task call work $code; done
        prints 0 '3  *rejected: HTTP 429 for …*1  *HTTP 500 for req_' ringbolt task list --count";
    with_worker("", r#"echo "HTTP $(cat) for req_$$" >&2; exit 65"#, lines);
}

#[test]
fn commands_that_read_create_no_stream() {
    Shell::start(&[]).run(
        "for verb in limits resume; do prints 5 'typo has no queue' ringbolt task $verb typo; done
        [[ -z $(ringbolt stream list --json) ]]
        ringbolt task submit work x --id a; ringbolt task output a --no-follow
        prints 0 'attempts: 5' ringbolt task limits work
        ringbolt task cancel a; prints 1 canceled ringbolt task output a
        prints 5 'not found' ringbolt stream info TASK_OUTPUT",
    );
}

#[needs(ip, namespaces)]
#[test]
fn refused_permissions_name_their_subject() {
    isolated(
        r#"rules='{ publish: other, subscribe: "_INBOX.>" }'
        echo "authorization { users: [{ user: a, password: b, permissions: $rules }] }" >access
        serve --access-file access --streams-directory data; export RINGBOLT_USER=a RINGBOLT_PASSWORD=b
        prints 1 'may not publish to $TASKAPI.submit.work' ringbolt task submit work x
        prints 1 'may not publish to $TASKAPI.list' ringbolt task list
        prints 1 'may not publish to $JS.API.STREAM.INFO.TASKS' ringbolt task setup
        prints 1 'may not subscribe to $TASK.job.work' ringbolt task work work --command cat"#,
    );
}

#[test]
fn answer_reaches_only_its_question_and_the_task_can_be_inspected() {
    let program = r#"test $TASK_STEP = 3 && exec echo done
        note=$(printf "Pay $TASK_STEP?\033[2J")
        ringbolt job suspend "asked $TASK_STEP" --signal approval --note "$note""#;
    let lines = r#"ringbolt task submit work $'in\e' --id a --order-key k -H Authorization:secret
        first=$(ringbolt task question a 2>note); [[ $(<note) = 'Pay 1?\u{1b}[2J' ]]
        prints 0 "a  *work  *$first  *signal approval  Pay 1" ringbolt task list --state asking
        ringbolt task submit work x --id b --order-key k
        await prints 0 'b  *a has the key k' ringbolt task list
        prints 4 'no question yet' ringbolt task question b --within 50ms
        ringbolt task cancel b; ringbolt task answer a $first yes
        second=$(ringbolt task question a)
        prints 1 'not taken' ringbolt task answer a $first yes
        prints 2 'is empty' ringbolt task answer a '' yes
        ringbolt task answer a $second no; ringbolt task result a
        prints 1 'has ended' ringbolt task question a
        ringbolt task get a --inspect >seen; [[ $(<seen) != *$'\e'* && $(<seen) != *secret* ]]
        prints 0 'checkpoint: asked 2*input: in*key: k*step 2 took the signal approval: yes' cat seen"#;
    assert_eq!(with_worker("--keep", program, lines), "a\nb\nCanceled\nAnswered\nAnswered\ndone\n");
}

#[test]
fn deleting_needs_a_selection_and_spares_unfinished_tasks() {
    Shell::start(&[]).run(
        "for id in a b c d; do ringbolt task submit work x --id $id --tenant t; done
        ringbolt task submit work x --id other --tenant u
        prints 0 'overlap: skip' ringbolt task schedule work yearly @yearly x --tenant t --overlap skip
        prints 2 'select tasks' ringbolt task delete --cancel
        prints 2 'cannot be used' ringbolt task delete a --dry-run
        prints 2 'is empty' ringbolt task delete a '' --cancel
        prints 2 'is empty' ringbolt task delete-tenant '' --cancel
        prints 2 'give a task*--all' ringbolt task delete $UNSET --capability work --cancel
        for verb in 'delete --cancel' cancel retry; do
            prints 2 'is empty' ringbolt task $verb '' --capability work
            for flag in tenant parent id-prefix error; do
                prints 2 'is empty' ringbolt task $verb --$flag '' --capability work
            done
            for flag in state capability since; do
                prints 2 $flag ringbolt task $verb --$flag '' --tenant t
            done
        done
        prints 2 'is empty' ringbolt task submit work x --order-key ''
        prints 0 'Would delete 5 tasks' ringbolt task delete --all --capability work --dry-run
        prints 1 'is unfinished*or add --cancel' ringbolt task delete a
        prints 1 'Deleted 0 tasks*Task a: *or add --cancel' ringbolt task delete --tenant t
        prints 0 'Would delete 4*descendants' ringbolt task delete --tenant t --cancel --dry-run
        prints 0 '4 tasks and their desc*schedule yearly' ringbolt task delete-tenant t --cancel --dry-run
        prints 0 'Deleted 2 tasks' ringbolt task delete a b unknown --cancel
        ringbolt task cancel c
        prints 0 'Deleted 1 task and its descendants' ringbolt task delete --state canceled
        prints 1 412 ringbolt task delete-tenant t
        prints 1 'or add --cancel' ringbolt task delete-tenant t
        prints 0 'Deleted 1 task' ringbolt task delete-tenant t --cancel
        [[ -z $(ringbolt task schedules --json) && $(ringbolt task list --json | wc -l) = 1 ]]",
    );
}

#[test]
fn misspelt_selection_fails_but_a_repeated_one_succeeds() {
    Shell::start(&[]).run(
        "prints 5 'capability work' ringbolt task delete-tenant t --capability work
        ringbolt task submit work x --id a --tenant t
        for words in 'delete a' 'delete a b' 'delete --all' 'delete --all --erase' 'delete-tenant t'; do
            prints 5 'capability wrok' ringbolt task $words --capability wrok
        done
        for verb in cancel retry 'cancel --dry-run'; do
            prints 5 'capability wrok' ringbolt task $verb --capability wrok
            for flag in tenant parent id-prefix; do
                prints 5 \"no task*--$flag typo\" ringbolt task $verb --$flag typo --capability work
            done
        done
        prints 0 'Retried 0' ringbolt task retry --capability work
        prints 0 'Retried 0' ringbolt task retry --tenant t --error quota
        for count in 1 0; do prints 0 \"Canceled $count\" ringbolt task cancel --tenant t; done
        for count in 1 0; do prints 0 \"Deleted $count\" ringbolt task delete a --capability work; done
        for words in 'delete a b' 'delete --all' 'delete-tenant t'; do
            prints 0 'Deleted 0' ringbolt task $words --capability work
        done",
    );
}

#[needs(ip, namespaces)]
#[test]
fn eraser_learns_whether_a_capability_has_a_queue_or_a_task() {
    isolated(
        r#"echo 'no_auth_user: all, authorization { users: [{ user: all }, { user: eraser, password: e,
            permissions: { publish: ["$TASKAPI.delete.>"] } }] }' >users
        serve --streams-directory data --access-file users
        erase() { ringbolt task "$@" -s eraser:e@127.0.0.1:7700; }
        for name in old work; do ringbolt task submit $name x --id $name; ringbolt task cancel $name; done
        ringbolt stream rm GROUP_task-old --force
        stop; serve --streams-directory data --access-file users
        prints 0 'Deleted 0' erase delete-tenant t --capability old
        prints 0 'Deleted 1' erase delete old --capability old
        for count in 1 0; do prints 0 "Deleted $count" erase delete work --capability work; done
        prints 5 'capability wrok' erase delete work --capability wrok"#,
    );
}

#[test]
fn one_person_is_selected_by_a_prefix_and_erased() {
    Shell::start(&[]).run(
        r#"for id in ann:1 ann:2 anna:1 b c d; do ringbolt task submit work x --id $id --tenant t; done
        prints 2 'cannot be used' ringbolt task delete b --id-prefix ann:
        prints 2 'cannot be used' ringbolt task cancel b --id-prefix ann:
        prints 0 'Would delete 2 tasks' ringbolt task delete --id-prefix ann: --erase --cancel --dry-run
        prints 0 'Canceled 2 tasks' ringbolt task cancel --id-prefix ann:
        prints 0 'Retried 1 task' ringbolt task retry --id-prefix ann:2 --state canceled
        prints 1 'Deleted 1 task*erased on every node*ann:2' ringbolt task delete --id-prefix ann: --erase
        prints 0 'Deleted 1 task*erased on' ringbolt task delete --id-prefix ann: --erase --cancel
        prints 0 'Deleted 0 tasks; erased on every node' ringbolt task delete --id-prefix ann: --erase
        ringbolt task cancel b
        prints 1 'Deleted 1 task; erased on*Task c: *--cancel*Task d: ' ringbolt task delete b c d --erase
        prints 0 'Deleted 2 tasks; erased on every node' ringbolt task delete c d --erase --cancel
        summary=$(ringbolt --json task delete-tenant t --erase --cancel)
        test "$summary" = '{"deleted":1,"erased":true,"unreachable":[]}'"#,
    );
}

#[test]
fn erasure_with_nodes_down_names_them_and_has_its_own_status() {
    // Without streams, the requests are ordinary messages.
    let shell = Shell::start(&["--streams-directory", ""]);
    let _hub = shell.listen(r#"ringbolt reply '$TASKAPI.>' '{"deleted": 1, "unreachable": ["n2", "n3"]}'"#);
    for words in ["delete a", "delete a b", "delete --tenant t", "delete-tenant t"] {
        let line = format!("ringbolt task {words} --erase");
        shell.run(&format!("prints 6 'erased except on n2, n3*are down*(n2, n3)' {line}"));
        shell.run(&format!(r#"prints 6 '"erased":false*"unreachable":?"n2","n3"' {line} --json"#));
    }
}

#[needs(ip, namespaces)]
#[test]
fn deletion_of_a_tenant_names_the_regions_that_it_has_not_reached() {
    isolated(
        r#""$SERVER" cluster start 3 --clusters 2 --streams
        far=$(sed 's/.*"native": *"\([^"]*\)".*/\1/;t;d' ringbolt-cluster/node4/ports)
        for server in 127.0.0.1:7700 $far; do
            await ringbolt task submit work x --id a --tenant t -s $server
        done
        prints 6 'Deleted 1 task*tasks (cluster2)*--this-region' ringbolt task delete-tenant t --cancel
        prints 0 'Deleted 1 task' ringbolt task delete-tenant t --cancel --this-region -s $far"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn deletion_of_a_tenant_names_the_leaf_nodes_that_have_tasks() {
    isolated(
        r#"node() { serve --name $1 --native 127.0.0.1:770$2 --nats off --admin off "${@:3}"; }
        leaf() {
            printf '[[leaf_remotes]]\nurls = ["nats://127.0.0.1:742%s"]' $3 >$1.toml
            node $1 $2 --config $1.toml --streams-directory $1
        }
        for n in 0 1 2; do
            node hub$n $n --streams-directory hub$n --leaf 127.0.0.1:742$n --cluster 127.0.0.1:622$n \
                --cluster-name hub --cluster-routes 127.0.0.1:6220,127.0.0.1:6221,127.0.0.1:6222
        done
        leaf idle 6 0
        for n in 0 1 2; do
            leaf shop$n $((n + 3)) $n
            ringbolt task submit work x --id a --tenant t -s 127.0.0.1:770$((n + 3))
        done
        await prints 6 'Deleted 0*tasks (shop0, shop1, shop2)*--this-region' ringbolt task delete-tenant t
        await ringbolt task submit work x --id a --tenant t
        prints 6 'Deleted 1*tasks (shop0, shop1, shop2)' ringbolt task delete-tenant t --cancel
        prints 0 'Deleted 0' ringbolt task delete-tenant t --this-region
        prints 0 'Deleted 1' ringbolt task delete-tenant t --cancel -s 127.0.0.1:7703"#,
    );
    // This leaf node may not announce its streams. The hub remembers it across a restart.
    isolated(
        r#"serve --streams-directory hub --leaf 127.0.0.1:7422
        hub=$!
        printf '[[leaf_remotes]]\nurls = ["nats://127.0.0.1"]\ndeny_imports = ["$JS.>"]' >toml
        serve --name silent --config toml --streams-directory leaf --native 127.0.0.1:0 --nats off --admin off
        await prints 6 'tasks (silent)' ringbolt task delete-tenant t
        stop
        kill -INT $hub; wait $hub
        serve --streams-directory hub --leaf 127.0.0.1:7422
        prints 6 'tasks (silent)' ringbolt task delete-tenant t
        ringbolt nodes forget silent
        await prints 0 'Deleted 0' ringbolt task delete-tenant t"#,
    );
}

#[test]
fn signal_approves_no_question_whether_it_comes_early_or_twice() {
    let program = r#"case $TASK_STEP in
        1) ringbolt job suspend --signal approval --note 'Send the mail?' ;;
        2) ringbolt job suspend "$(ringbolt job received)" --signal approval --note 'Refund 5000?' ;;
        3) echo $(ringbolt job state) $(ringbolt job received) ;;
        esac"#;
    let lines = "ringbolt task pause work 1h --create >/dev/null; ringbolt task submit work x --id a
        ringbolt task signal a approval early; ringbolt task resume work
        mail=$(ringbolt task question a)
        prints 0 'signals: approval*Send the mail?' ringbolt task get a
        for click in 1 2; do prints 1 '`answer`' ringbolt task signal a approval yes; done
        ringbolt task answer a $mail yes
        ringbolt task answer a $(ringbolt task question a) no; ringbolt task result a";
    assert_eq!(with_worker("", program, lines), "a\nStored\nResumed\nAnswered\nAnswered\nyes no\n");
}

#[test]
fn output_after_a_retry_is_the_text_of_the_winning_run_or_a_failure() {
    let program = r#"test "$(ringbolt job state)" && exec "$PROGRAM" job write 'Pay 100'
        ringbolt job write 'Plan. '; ringbolt job checkpoint planned; ringbolt job write 'Pay 9'
        until test -e go; do sleep 0.02; done; exit 1"#;
    let lines = r#"ringbolt task submit work x --id a >/dev/null; echo before >appended
        ringbolt task output a >file & viewers=$!
        ringbolt task output a >>appended & viewers+=" $!"
        { ringbolt task output a 2>notes || echo " status $?"; } | cat >piped & viewers+=" $!"
        for name in file appended piped; do await grep -qs 'Pay 9' $name; done
        touch go; for viewer in $viewers; do wait $viewer; done
        grep -q 'later attempt has replaced' notes
        ringbolt task output a | cat >late
        ringbolt task output a --json >events
        cursor=$(sed -n '/Pay 9/s/.*"cursor":"\([^"]*\)".*/\1/p' events)
        prints 6 'Pay 100*replaced' ringbolt task output a --cursor $cursor
        paste -sd '|' file appended piped late"#;
    let whole = "Plan. Pay 100";
    let expected = format!("{whole}\nbefore|{whole}\nPlan. Pay 9Pay 100 status 6\n{whole}\n");
    assert_eq!(with_worker("--backoff 10ms", program, lines), expected);
}

#[test]
fn output_after_a_cursor_fails_if_a_later_step_has_repeated_its_first_attempt() {
    let program = r#"case $TASK_STEP in
        1) ringbolt job write 'Plan. '; ringbolt job suspend --for 1ms ;;
        2) test -e paused && exec "$PROGRAM" job write 'Pay 100'
            touch paused; ringbolt job write 'Pay 9'; ringbolt job pause 10ms ;;
        esac"#;
    let lines = r#"ringbolt task call work x --id a; ringbolt task output a --json >events
        after() { ringbolt task output a --cursor $(sed -n "/$1/"'s/.*"cursor":"\([^"]*\)".*/\1/p' events); }
        prints 6 'Pay 100*replaced' after 'Pay 9'
        after Plan"#;
    assert_eq!(with_worker("", program, lines), "Pay 100");
}

#[test]
fn output_with_a_gap_is_a_failure() {
    let lines = "ringbolt task call work x --id a; ringbolt stream purge TASK_OUTPUT --force
        prints 6 'output is missing: it has expired' ringbolt task output a
        prints 6 'output is missing' ringbolt task output a --json";
    with_worker("", "ringbolt job write text", lines);
}

#[test]
fn retry_of_a_program_repeats_the_failed_children_that_it_has_named() {
    let program = r#"case $(cat)$TASK_WOKEN in
        order) ringbolt job spawn work card; ringbolt job suspend --children ;;
        card) test -e funded || exit 65; echo paid ;;
        *) ringbolt job children --or-reject ;;
        esac"#;
    let lines = "prints 1 'failed' ringbolt task call work order --id a
        touch funded; ringbolt task retry a >/dev/null; ringbolt task result a";
    assert_eq!(with_worker("--attempts 1", program, lines), "paid\n");
}

#[test]
fn retry_of_a_program_does_not_repeat_a_child_that_it_has_replaced() {
    let program = r#"case $(cat)$TASK_WOKEN in
        order) ringbolt job spawn work card; ringbolt job suspend --children ;;
        card) test -e funded || exit 65; echo card ;;
        *) ringbolt job children || echo bank; test -e funded ;;
        esac"#;
    let lines = "prints 1 'failed' ringbolt task call work order --id a
        touch funded; ringbolt task retry a >/dev/null; ringbolt task result a";
    assert_eq!(with_worker("--attempts 1", program, lines), "bank\n");
}

#[test]
fn pauses_skipped_children_and_oversized_checkpoints_are_explained() {
    let program = r#"case $(cat)$TASK_WOKEN in
        limited) ringbolt job pause 1h --tenant-only ;;
        large) head -c 1200000 /dev/zero | ringbolt job checkpoint ;;
        order) ringbolt job spawn work card --name card; ringbolt job suspend --children ;;
        card) echo HTTP 502 >&2; exit 65 ;;
        esac"#;
    let lines = "ringbolt task submit work limited --id a --tenant t
        await prints 0 'pause of tenant t until *, by task a: rate limited' ringbolt task limits work
        ringbolt task call work order --id b
        prints 0 'Retried 0 tasks; skipped 1*Skipped task b-1-card: ' ringbolt task retry --error 'HTTP 502'
        prints 1 'rejected*cannot store the checkpoint' ringbolt task call work large";
    with_worker("", program, lines);
}

#[needs(ip, namespaces)]
#[test]
fn retry_with_a_capability_needs_no_permission_to_read() {
    isolated(
        r#"rules='{ publish: ["$TASKAPI.submit.work", "$TASKAPI.cancel.work", "$TASKAPI.retry.work"] }'
        echo "authorization { users: [{ user: a, password: b, permissions: $rules }] }" >access
        serve --access-file access --streams-directory data; export RINGBOLT_USER=a RINGBOLT_PASSWORD=b
        ringbolt task submit work x --id a
        for generation in 2 3; do
            ringbolt task cancel a --capability work
            prints 0 "generation $generation" ringbolt task retry a --capability work
        done"#,
    );
}

#[test]
fn deleting_the_holder_of_a_key_with_the_tasks_behind_it_starts_none_of_them() {
    let program = "rm fails 2>/dev/null && exit 65; echo $TASK_ID >>runs; ringbolt job suspend --signal go";
    // The retry puts a task that is older than the holder behind it.
    let lines = "for selection in '--id-prefix ann:' 'ann:h ann:1 ann:2'; do
            touch fails; prints 1 failed ringbolt task call work x --id ann:1 --order-key k
            ringbolt task submit work x --id ann:h --order-key k
            ringbolt task question ann:h
            ringbolt task retry ann:1
            ringbolt task submit work x --id ann:2 --order-key k
            await prints 0 'holder: ann:h' ringbolt task get ann:1
            ringbolt task delete $selection --cancel
        done >/dev/null
        sort -u runs";
    assert_eq!(with_worker("", program, lines), "ann:h\n");
}
