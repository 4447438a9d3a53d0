//! `ringbolt top`, in a pipe and in a terminal.

use crate::support::Shell;
use ringbolt_cli::admin::TABLES;
use ringbolt_needs::needs;
use serde_json::{Value, json};

/// Shell functions that drive tmux.
const TERMINAL: &str = r#"
    export LC_ALL=C.UTF-8 SHELL=/bin/sh
    t() { tmux -S socket -f /dev/null "$@"; }
    see() { until [[ $(t capture-pane -p) = *$1* ]]; do ((SECONDS < 100)); sleep 0.05; done; }
    trap 't capture-pane -p; t kill-server' EXIT"#;

/// Connects a client that never reads and whose name would clear the screen.
fn slow_client(shell: &Shell) -> String {
    let address = shell.0.nats.replace(':', "/");
    format!(
        r#"exec 3<>/dev/tcp/{address}
        printf '%s\r\n' 'CONNECT {{"name":"slow\u001b[2J界","verbose":false}}' 'SUB prices.> 1' >&3
        for i in {{1..200}}; do printf 'PUB prices.eur 100000\r\n%100000s\r\n' x; done >&3"#
    )
}

#[test]
fn every_table_prints_and_shows_what_clients_created() {
    let shell = Shell::start(&[]);
    let rows = |words: &str| shell.json(&format!("ringbolt top {words}"))[0]["rows"].take();
    let tables = shell.json("ringbolt top")[0]["tables"].take();
    let names = tables.as_array().unwrap().iter().map(|one| &one["name"]);
    assert_eq!(names.filter(|name| *name != "tasks").collect::<Vec<&Value>>(), TABLES);
    shell.run(&format!("for table in {}; do ringbolt top $table; done", TABLES.join(" ")));
    shell.run(
        r#"ringbolt request '$JS.API.STREAM.CREATE.S' '{"name":"S","max_msgs":4}'; ringbolt request S x"#,
    );
    let consumer = json!({ "stream_name": "S", "config": { "durable_name": "c", "ack_policy": "explicit" } });
    shell.run(&format!("ringbolt request '$JS.API.CONSUMER.CREATE.S.c' '{consumer}'"));
    assert_eq!((&rows("streams")[0]["full"], &rows("consumers")[0]["pending"]), (&json!(0.25), &json!(1)));
    shell.fails("ringbolt top --sort size", 2, "pending_bytes");
    shell.fails("ringbolt top --server $RINGBOLT_URL", 2, "--admin");
    shell.fails(&format!("ringbolt top --admin {}", shell.0.nats), 3, "--admin");
}

#[test]
fn queue_shows_its_backlog_and_its_name_as_text() {
    let shell = Shell::start(&[]);
    let address = shell.0.nats.replace(':', "/");
    let text = shell.run(&format!(
        r#"exec 3<>/dev/tcp/{address}
        printf 'CONNECT {{"verbose":false}}\r\nSUB jobs w\e[2J;ack;inflight=1;wait=10m 1\r\n' >&3
        for i in {{1..501}}; do printf 'PUB jobs 0\r\n\r\n'; done >&3
        until [[ $(ringbolt top queues) = *' ok '*' 500 '* ]]; do ((SECONDS < 100)); done
        ringbolt top queues"#
    ));
    assert!(text.contains(r"w\u{1b}[2J") && text.contains("Free slots"), "{text}");
}

#[test]
fn admin_api_is_reached_over_tls() {
    let files = Shell::start(&[]);
    files.run(r#""$SERVER" dev-certs ."#);
    let flags = [("cert", "server"), ("key", "server-key"), ("ca", "ca")]
        .map(|(flag, name)| format!("--tls-{flag}-file={}/{name}.pem", files.0.directory.path().display()));
    let [cert, key, ca] = flags.each_ref().map(String::as_str);
    let secure = Shell::start(&[cert, key, ca, "--tls-admin=required", "--admin=127.0.0.1:0"]);
    let top = format!("ringbolt top --admin https://{} --admin-cert client.pem", secure.0.admin);
    files.run(r"sed -i '1s/^/\xef\xbb\xbf/; s/$/\r/' ca.pem client*.pem");
    assert!(files.run(&format!("{top} --admin-key client-key.pem --admin-ca ca.pem")).contains("No client"));
    files.fails(&format!("{top} --admin-key client-key.pem"), 3, "certificate");
    files.fails(&format!("{top} --admin-key server-key.pem --admin-ca ca.pem"), 2, "server-key.pem");
}

#[needs(tmux)]
#[test]
fn terminal_shows_a_slow_consumer_as_text_and_follows_keys() {
    let shell = Shell::start(&["--send-stall-time-max=10m"]);
    let session = r#"
        t new -d -x 120 -y 30 '"$PROGRAM" top --timeout 60s; echo "exit $?"; stty -a; sleep 100'
        see '! *slow?u{1b}?2J界*MiB*prices.>'
        [[ $(ringbolt top) = *'slow\u{1b}[2J界'* ]]
        t send / none Enter; see 'No row matches'
        t send Escape; see '1 of 1'
        t send s r; see 'In/s▲'
        t send Enter; see 'Account  *$G*esc closes'
        for size in 2 9 20 80; do t resize-window -x $size -y $size; sleep 0.1; done
        t send Right; see 'Shard▲'
        t send p; see PAUSED
        t send q; see 'exit 0*[[:space:]]icanon'"#;
    shell.run(&(slow_client(&shell) + TERMINAL + session));
}

#[needs(tmux)]
#[test]
fn tasks_are_listed_with_their_causes_and_one_is_shown_with_its_output() {
    let shell = Shell::start(&[]);
    let address = shell.0.nats.replace(':', "/");
    let session = r#"
        ringbolt task submit ocr 'page 1' --id 'a b'
        ringbolt task submit mail x --id later --delay 1h
        printf 'CONNECT {"headers":true}\r\nSUB $TASK.job.ocr task-ocr;ack;durable;task 1\r\n' >&3
        while read -r word _ _ reply _ <&3; [[ $word != HMSG ]]; do :; done
        while IFS=$'\r' read -r run <&3; [[ $run != Task-Run* ]]; do :; done
        write() { ringbolt request '$TASKAPI.write.ocr' "$2" -H Task-Id:a%20b -H "$run" -H Task-Chunk:$1; }
        write 0 'Dear '
        t new -d -x 120 -y 30 '"$PROGRAM" top tasks --timeout 60s; sleep 100'
        see 'later*delayed*a b*working'
        t send End Enter; see 'Input*page 1*Output*attempt 1*Dear'
        write 1 $'Ann\e[2J'; see 'Dear Ann?u{1b}?2J'
        for size in 2 9 80; do t resize-window -x $size -y $size; sleep 0.1; done
        printf 'PUB %s 12\r\n+TERM smudge\r\n' "$reply" >&3; see 'Errors*smudge'
        t send Enter f; see '1 failed  ocr  rejected: smudge*state failed*1 of 1'"#;
    shell.run(&format!("exec 3<>/dev/tcp/{address}{TERMINAL}{session}"));
    assert!(shell.run("ringbolt top tasks --id 'a b'").contains(r"Dear Ann\u{1b}[2J"));
    assert_eq!(shell.json("ringbolt top tasks --capability ocr")[0]["causes"][0]["count"], 1);
    shell.fails("ringbolt top queues --state failed", 2, "top tasks");
}

#[needs(tmux)]
#[test]
fn tasks_have_their_counts_and_pauses_and_a_deleted_one_leaves_the_screen() {
    let shell = Shell::start(&[]);
    let session = r#"
        ringbolt task submit ocr 'page 1' --id a
        ringbolt request '$TASKAPI.configure.ocr' '' -H Task-Pause:1h
        t new -d -x 120 -y 30 '"$PROGRAM" top tasks --timeout 60s; sleep 100'
        see '1 queued, 0 running*Paused  *ocr  all tasks until*by hand'
        [[ $(ringbolt top tasks) = *'1 queued'*'by hand'* && $(ringbolt top queues) = *'by hand until'* ]]
        t send Enter; see 'Input*page 1'
        ringbolt request '$TASKAPI.delete.ocr' '' -H Task-Id:a -H Task-Cancel:true
        see 'there is no task'
        # That error may be the output's, which is polled apart from the task.
        has_left() { [[ $(t capture-pane -p) != *'page 1'* ]]; }; await has_left"#;
    shell.run(&(TERMINAL.to_owned() + session));
}

#[needs(tmux)]
#[test]
fn a_token_for_tasks_opens_on_them_and_shows_why_they_wait() {
    let files = Shell::start(&[]);
    files.run(r#""$SERVER" keys new token token"#);
    let token = files.0.directory.path().join("token").display().to_string();
    let shell = Shell::start(&[&format!("--admin-tasks-token-file={token}")]);
    let session = r#"
        ringbolt task submit ocr 'page 1' --id a
        t new -d -x 120 -y 30 '"$PROGRAM" top --timeout 60s; sleep 100'
        see '1 queued*a  *submitted*no worker serves its capability'
        [[ $(t capture-pane -p) != *Connections* && $(ringbolt top) = *'no worker serves'* ]]
        t send Right Enter; see 'Not running  *no worker serves its capability*page 1'"#;
    shell.run(&format!("export RINGBOLT_ADMIN_TOKEN_FILE={token}{TERMINAL}{session}"));
    shell.fails(&format!("ringbolt top queues --admin-token-file {token}"), 3, "only reads tasks");
}

#[needs(curl, ip, namespaces, script)]
#[test]
fn the_link_to_the_live_page_reaches_a_terminal_and_the_servers_user_but_no_log() {
    crate::support::isolated(
        r#"tasks=127.0.0.1:9090/overview/tasks
        status() { curl -so /dev/null -w '%{http_code}' -H 'Ringbolt-Admin: 1' "$@" $tasks; }
        script -qfc '"$SERVER" --streams-directory data --log debug 2>log' terminal >/dev/null &
        await grep -qs 'live#token=' terminal
        link=$(ringbolt top --link); token=${link#http://127.0.0.1:9090/live#token=}
        grep -qF "$link" terminal; [[ $(<log) != *$token* ]]
        [[ $(status) = 401 && $(status -H "Authorization: Bearer $token") = 200 ]]
        echo 'authorization { user: a, password: a }' >access; "$SERVER" keys new token token
        serve --access-file access --admin-tasks-token-file token --nats off --native 127.0.0.1:7701 \
            --admin 0.0.0.0:9091 --admin-base-path /bus --streams-directory other >output
        [[ ! -s output ]]; export RINGBOLT_ADMIN=localhost:9091/bus
        ringbolt top; ringbolt top tasks
        prints 0 'http://127.0.0.1:9091/bus/live#token=' ringbolt top --link
        link=$(ringbolt top --link --admin-token-file token)
        [[ $link = http://localhost:9091/bus/live#token=$(<token) ]]"#,
    );
}
