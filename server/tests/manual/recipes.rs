//! Follows the recipes and the way to production, with the real frameworks and clients from PyPI and npm.

use ringbolt_testkit::{command_program, server_program};
use std::env;
use std::time::Duration;

use super::page::{Block, blocks, read, run_in, shell};

const SETUP: &str = r#"
PATH=${SERVER%/*}:${CLIENT%/*}:$PATH
python3 -m venv venv
. venv/bin/activate
exec 3>&1
"#;

/// Runs swarm_faults.py with the portable wheel beside the native one, and prints its counts.
const SWARM_FAULTS: &str = r#"
```sh
pip install 'nats-py[nkeys]'
pip install --no-deps --target portable "$DIST"/ringbolt-*-none-any.whl
BUS=127.0.0.1:7700,127.0.0.2:7700,127.0.0.3:7700 python faults.py ${nodes[@]} >&3
```
"#;

fn follow(page: &str) {
    let packages = env::var_os("RINGBOLT_PACKAGES").expect("RINGBOLT_PACKAGES names the clients' directory");
    let mut shell = shell(Duration::from_secs(600));
    shell.env("DIST", packages).env("SERVER", server_program()).env("CLIENT", command_program());
    shell.env("PIP_CONSTRAINT", concat!(env!("CARGO_MANIFEST_DIR"), "/manual/recipes.txt"));
    shell.env_remove("PYTHONPATH");
    run_in(shell, SETUP, page).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
#[ignore = "run by `.ci/long recipes`"]
fn recipes_stream_suspend_and_resume() {
    let faults = read("server/tests/manual/recipe_faults.py");
    follow(&format!("{}```python\n{faults}```\n", read("docs/guides/recipes.md")));
}

#[test]
#[ignore = "run by `.ci/long recipes`"]
fn swarm_guide_ranks_calls_avoids_an_agent_and_returns_to_a_worker() {
    let guide = read("docs/guides/agents.md");
    let (swarm, _) = guide.split_once("\n## MCP\n").expect("the end of the swarm");
    follow(&(installation() + swarm));
}

#[test]
#[ignore = "run by `.ci/long recipes`"]
fn agent_system_goes_to_production_on_three_nodes() {
    let production = read("docs/production.md");
    follow(&(production_programs(&production) + &production));
}

#[test]
#[ignore = "run by `.ci/long recipes`"]
fn swarm_gets_right_answers_despite_a_broken_agent_and_a_killed_node() {
    let (production, faults) = (read("docs/production.md"), read("server/tests/manual/swarm_faults.py"));
    let (cluster, _) = production.split_once("## Lose a node").expect("the end of the cluster's setup");
    let programs = production_programs(&production);
    follow(&format!("{programs}{cluster}```python\n# faults.py\n{faults}```\n{SWARM_FAULTS}"));
}

/// The commands of the first guide that install the clients.
fn installation() -> String {
    let guide = read("docs/guides/agent-system.md");
    let (_, guide) = guide.split_once("Install the Python client").expect("the guide's first client");
    let blocks = blocks(guide);
    blocks.iter().filter(|block| block.body.contains("$DIST")).map(|block| fenced(block, None)).collect()
}

/// Installs the clients, and saves the programs of two guides and a recipe with the page's connections.
fn production_programs(production: &str) -> String {
    let connections = blocks(production);
    let of = |language| connections.iter().filter(move |one| one.language == language).map(|one| one.body);
    let [worker, swarm, contexts] = Vec::from_iter(of("py"))[..] else { panic!("three connections") };
    let typescript = of("ts").next().expect("a connection");
    let typescript_swarm = typescript.replace("worker.nk", "swarm.nk");

    let guides = ["docs/guides/agent-system.md", "docs/guides/agents.md"].map(read).concat();
    let recipes = read("docs/guides/recipes.md");
    let recipe = blocks(&recipes).into_iter().find(|block| block.file_name() == Some("contexts.py"));
    let mut page = installation() + &fenced(&recipe.expect("the recipe"), Some(contexts));
    for block in blocks(&guides) {
        let connection = match block.file_name() {
            Some("worker.py") => Some(worker),
            Some("worker.ts") => Some(typescript),
            Some("swarm.py") => Some(swarm),
            Some("swarm.ts") => Some(&*typescript_swarm),
            Some(_) => None,
            None => continue,
        };
        page += &fenced(&block, connection);
    }
    page
}

/// The block as Markdown, with `connection` in place of its line that connects.
fn fenced(block: &Block<'_>, connection: Option<&str>) -> String {
    let mut body = block.body.to_owned();
    if let Some(connection) = connection {
        let old = block.body.split_inclusive('\n').find(|line| line.contains("connect("));
        body = body.replace(old.expect("a connection"), connection);
    }
    format!("```{}\n{body}```\n", block.language)
}
