//! Follows the pages of recipes with the real frameworks, which it installs from PyPI.

use ringbolt_testkit::{command_program, server_program};
use std::env;
use std::time::Duration;

use super::page::{read, run_in, shell};

const SETUP: &str = r#"
PATH=${SERVER%/*}:${CLIENT%/*}:$PATH
python3 -m venv venv
. venv/bin/activate
"#;

fn follow(page: &str) {
    let packages = env::var_os("RINGBOLT_PACKAGES").expect("RINGBOLT_PACKAGES names the wheel's directory");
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
