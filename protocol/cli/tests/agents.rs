//! `agents`.

use crate::support::{Shell, objects};

#[test]
fn agents_are_registered_found_called_and_removed() {
    // The small payload limit makes `list` read several pages.
    let shell = Shell::start(&["--payload-bytes-max", "1KiB", "--zone", "home"]);
    let agents = |words: &str| shell.json(&format!("ringbolt agents {words}"));
    shell.run("for _ in {1..8}; do ringbolt agents register many x --ttl 10m; done");
    let entry = &agents(r#"register one x,y --ttl 10m --zone eu --load 2 --inbox w --meta '{"a":1}'"#)[0];
    let [id, lease] = ["id", "lease"].map(|key| entry[key].as_str().unwrap());
    assert_eq!(agents("find x --zone eu --limit 1")[0]["meta"]["a"], 1);
    assert_eq!(entry["ttl"], 600.0);
    assert_eq!(agents("find")[0]["zone"], "home");
    let worker = shell.listen("ringbolt reply '$REG.agent.w.>' done -n 1");
    assert_eq!(shell.run("ringbolt agents call y job"), "done");
    worker.exits(0);
    agents(&format!("renew {id} --lease {lease} --healthy false"));
    for (words, count) in [("list", 9), ("list --name one", 1), ("list --none y", 8), ("find --any y,z", 0)] {
        assert_eq!(agents(words).len(), count, "{words}");
    }
    shell.fails("ringbolt agents call y job", 5, "no healthy agent");
    agents(&format!("leave {id} --lease {lease}"));
    shell.fails(&format!("ringbolt agents get {id}"), 5, "no agent has the id");
}

#[test]
fn registration_without_ttl_ends_with_its_command() {
    let mut shell = Shell::start(&[]);
    let watch = shell.listen("ringbolt agents watch -n 2 --json");
    shell.run(r#"read -r < <(exec "$PROGRAM" agents register bound x --timeout 60s); kill $!"#);
    assert_eq!(objects(&watch.exits(0))[1]["reason"], "disconnected");
    let bound = shell.listen("ringbolt agents register bound x | { read -r; echo Listening on >&2; cat; }");
    shell.0.kill();
    bound.exits(3);
}

#[test]
fn observed_call_fails_when_its_agent_exits() {
    let shell = Shell::start(&[]);
    let observer = shell.listen("ringbolt sub '$REG.>' -n 3");
    shell.run("ringbolt agents register one x --ttl 10m --inbox w");
    let worker = shell.listen("ringbolt sub '$REG.agent.w.>' -n 1");
    shell.fails("ringbolt agents call x job", 1, "went away before it answered");
    worker.exits(0);
    observer.exits(0);
}

#[test]
fn call_reports_the_error_of_an_agent_and_advises_a_task_for_a_worker() {
    let shell = Shell::start(&[]);
    shell.run("ringbolt agents register one x --ttl 10m --inbox w");
    let _agent = shell.listen("ringbolt reply '$REG.agent.w.>' --command 'echo broken >&2; exit 1'");
    shell.fails("ringbolt agents call x job", 1, "exit status");
    shell.run(r#"ringbolt agents register two y --ttl 10m --meta '{"task_worker":true}'"#);
    shell.fails("ringbolt agents call y job", 1, "submit a task");
}

#[test]
fn disabled_registry_is_explained() {
    Shell::start(&["--registry", "no"]).fails("ringbolt agents list", 1, "no registry answers");
}
