//! Follows the recipes and the way to production, with the real frameworks and clients from PyPI and npm.

use ringbolt_testkit::{command_program, server_program};
use std::env;
use std::time::Duration;

use super::page::{Block, blocks, read, run_in, shell};

const SETUP: &str = r#"
PATH=${SERVER%/*}:${CLIENT%/*}:$PATH
python3 -m venv venv
. venv/bin/activate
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
fn product_recipes_upgrade_store_stream_and_share_a_limit() {
    follow(&read("docs/guides/product-recipes.md"));
}

/// Installs the clients, and saves the programs of the agent guide and a recipe with the page's connections.
#[test]
#[ignore = "run by `.ci/long recipes`"]
fn agent_system_goes_to_production_on_three_nodes() {
    let (guide, production) = (read("docs/guides/agent-system.md"), read("docs/production.md"));
    let (_, guide) = guide.split_once("Install the Python client").expect("the guide's first client");
    let (mut page, connections) = (String::new(), blocks(&production));
    for block in
        blocks(guide).iter().filter(|block| block.file_name().is_some() || block.body.contains("$DIST"))
    {
        let language = if block.language == "python" { "py" } else { block.language };
        let is_worker = block.file_name().is_some_and(|name| name.starts_with("worker."));
        let connection = connections.iter().find(|one| is_worker && one.language == language);
        page += &fenced(block, connection);
    }
    let recipes = read("docs/guides/product-recipes.md");
    let contexts = blocks(&recipes).into_iter().find(|block| block.file_name() == Some("contexts.py"));
    page += &fenced(&contexts.expect("the recipe"), connections.iter().rfind(|one| one.language == "py"));
    follow(&(page + &production));
}

/// The block as Markdown, with `connection` in place of its line that connects.
fn fenced(block: &Block<'_>, connection: Option<&Block<'_>>) -> String {
    let mut body = block.body.to_owned();
    if let Some(connection) = connection {
        let old = block.body.split_inclusive('\n').find(|line| line.contains("connect("));
        body = body.replace(old.expect("a connection"), connection.body);
    }
    format!("```{}\n{body}```\n", block.language)
}
