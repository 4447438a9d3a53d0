//! Follows the way of a developer without Linux: the server in a container, and the portable clients outside.

use std::time::Duration;

use super::packages::follow;
use super::page::{blocks, read};

/// Pages run on free ports. The quotes keep the ports inside the container as they are.
fn container_page() -> String {
    let page = read("docs/operating/containers.md");
    let hide = |page: String, port| replace(&page, &format!(":{port}:{port}"), &format!(":{port}:'{port}'"));
    [4222, 7700, 9090].into_iter().fold(page, hide)
}

#[track_caller]
fn replace(text: &str, old: &str, new: &str) -> String {
    assert!(text.contains(old), "the page no longer has `{old}`");
    text.replace(old, new)
}

/// Neither client has native code, and the npm package imports no module of Node.js.
const ASSERT_PORTABLE: &str = r#"
```sh
find venv/lib/*/site-packages/{ringbolt,nats} node_modules/ringbolt -name '*.so' -o -name '*.node' | wc -l
find node_modules/ringbolt -name '*.js' -exec grep -l '"node:' {} ';' | wc -l
```
```text
0
0
```
"#;

#[test]
#[ignore = "run by `.ci/long container`"]
fn agent_system_keeps_its_tasks_when_the_container_is_replaced() {
    let engine = std::env::var("DOCKER_HOST").unwrap_or_default();
    assert!(engine.contains("with-podman"), "this test removes containers: run it through with-podman");
    let page = container_page();
    let start = blocks(&page).into_iter().find(|block| block.body.starts_with("docker run"));
    let start = start.expect("the page starts a container").body;

    // These are the changes that the page lists.
    let guide = read("docs/guides/agent-system.md");
    let (_, guide) = guide.split_once("Install the TypeScript client").expect("the guide's last package");
    let server = "ringbolt-server --streams-directory data --log warn &\n";
    let remove = "docker kill ringbolt && docker rm ringbolt";
    let mut guide = replace(guide, ":7700", ":4222");
    guide = replace(
        &guide,
        &format!(" $server\nwait $server || true\n{server}"),
        &format!("\n{remove}\n{start}"),
    );
    guide = replace(&guide, server, "");
    guide = replace(&guide, "server=$!\n", "");
    guide = replace(&guide, "kill $server && wait $server", remove);
    follow(&format!("{page}{guide}{ASSERT_PORTABLE}"), Duration::from_secs(1200));
}
