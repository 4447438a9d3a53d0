//! What the `task` commands say about tasks that wait, names that nobody serves and rights that are missing.

use crate::support::{Shell, isolated};
use crate::task_steps::with_worker;
use ringbolt_needs::needs;

#[test]
fn commands_say_why_a_task_waits_and_keep_waiting() {
    Shell::start(&[]).run(
        "\"$PROGRAM\" task call summarise x --id a 2> notes & caller=$!
        await grep -q 'Task a is not running: no worker serves its capability' notes
        prints 0 'waits_for: no worker serves' ringbolt task get a
        prints 0 'WAITING*no worker serves' ringbolt task list
        ringbolt task pause summarise 1h
        prints 0 'capability is paused, until 2' ringbolt task get a
        prints 0 'cause*pause' ringbolt task get a --json
        kill $caller",
    );
}

#[test]
fn call_and_timeouts_name_the_cause_and_the_nearest_capability() {
    let lines = r#"ringbolt task call work x --id done
        await prints 0 x ringbolt task result done --within 1ns
        cause='no worker serves its capability, but one serves work'
        "$PROGRAM" task call wrok x 2>notes & caller=$!
        await grep -q "is not running: $cause" notes; kill $caller
        await prints 4 "has not ended yet: $cause" ringbolt task call wrok x --within 200ms
        await prints 4 "a has not ended yet: $cause" ringbolt task submit wrok x --id a --wait --within 1ms
        await prints 4 "task a has not ended yet: $cause" ringbolt task result a --within 1ms
        await prints 4 "task a has no question yet: $cause" ringbolt task question a --within 1ms
        prints 2 --wait ringbolt task submit work x --within 1s
        ringbolt task submit work x --id b --start 2090-01-01T00:00:00Z
        await prints 4 'ended yet: *, until 2090-01-01T00:00:00Z' ringbolt task result b --within 1ms"#;
    with_worker("", "cat", lines);
}

#[test]
fn pause_or_limit_of_an_unknown_capability_needs_a_flag() {
    Shell::start(&[]).run(
        r#"warning='no worker or task has used the capability'
        for words in 'pause a 1m' 'limits a --concurrency 1' 'limits a --keep'; do
            prints 5 "$warning a;*--create" ringbolt task $words
        done
        [[ -z $(ringbolt stream list --json) ]]
        prints 2 'needs a limit' ringbolt task limits a --create
        prints 0 'Paused until' ringbolt task pause a 1m --create
        prints 0 'concurrency: 1' ringbolt task limits b --concurrency 1 --create
        prints 0 "Warning: $warning c;" ringbolt task schedule c yearly @yearly x
        ringbolt task submit d x
        for words in 'pause d 1m' 'limits d --concurrency 1' 'schedule d yearly @yearly x'; do
            ringbolt task $words 2>notes; test ! -s notes
        done"#,
    );
}

#[test]
fn list_of_questions_says_that_there_are_more() {
    let lines = "for n in {1..40}; do ringbolt task submit work x --id $n; done
        for n in {1..40}; do ringbolt task question $n; done
        ringbolt task list --state asking --json >found 2>notes
        [[ $(wc -l <found) = 20 ]]; prints 0 'latest 20; see more with --limit' cat notes
        ringbolt task list --state asking --json --limit 40 >found 2>notes
        [[ $(wc -l <found) = 40 && ! -s notes ]]";
    with_worker("--concurrency 4", "ringbolt job suspend --signal approval", lines);
}

#[test]
fn declined_task_runs_on_another_worker_under_its_first_attempt() {
    let lines = r#"ringbolt task submit work x --id a >/dev/null
        await prints 0 'every worker has declined it' ringbolt task get a
        "$PROGRAM" --timeout 60s task work work --command 'echo $TASK_ATTEMPT' & newer=$!
        ringbolt task result a; kill $newer
        [[ ! -e went-on && $(ringbolt task get a --json) != *errors* ]]"#;
    assert_eq!(with_worker("--attempts 1", "ringbolt job decline; touch went-on", lines), "1\n");
}

#[needs(ip, namespaces)]
#[test]
fn user_of_one_capability_is_advised_and_its_answer_is_attributed() {
    isolated(
        r#"ann='{ user: ann, password: p, permissions: { publish: "$TASKAPI.*.work" } }'
        echo "authorization { users: [$ann, { user: all, password: p }] }" >access
        serve --access-file access --streams-directory data; export RINGBOLT_USER=all RINGBOLT_PASSWORD=p
        ann() { RINGBOLT_USER=ann ringbolt task "$@"; }
        ann submit work x --id a
        prints 1 'may not publish to $TASKAPI.get; *--capability' ann get a
        prints 1 'may not publish to $TASKAPI.list; *--capability' ann list
        await prints 4 'ended yet: no worker serves' ann result a --capability work --within 1ms
        program='test $TASK_STEP = 2 || "$PROGRAM" job suspend --signal approval --note Pay?'
        ringbolt task work work --keep --command "$program" &
        question=$(ann question a --capability work)
        prints 0 '"since":"2' ann get a --capability work --json
        ann answer a $question yes --capability work; ringbolt task result a
        prints 0 'approval: yes*question: Pay?*time: 2*user: ann' ringbolt task get a --inspect
        prints 0 '"user":"ann"' ringbolt task get a --inspect --json"#,
    );
}

#[test]
fn parent_shows_its_unfinished_and_failed_children_first() {
    let lines = "ringbolt task submit idle x --id p
        ringbolt task submit work bad --id broken --parent p
        ringbolt task submit idle x --id stuck --parent p
        for n in {1..28}; do ringbolt task submit work x --id done$n --parent p --wait; done
        prints 0 'stuck *no worker*broken *failed*done11 *done28 ' ringbolt task get p
        [[ $(ringbolt task get p | grep -c completed) = 18 ]]";
    with_worker("", "test $(cat) = x || exit 65", lines);
}
