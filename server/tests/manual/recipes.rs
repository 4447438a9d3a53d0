//! Follows the page "Recipes" with the real frameworks, which it installs from PyPI.

use ringbolt_testkit::server_program;
use std::env;
use std::time::Duration;

use super::page::{read, run_in, shell};

const SETUP: &str = r#"
PATH=${SERVER%/*}:$PATH
python3 -m venv venv
. venv/bin/activate
"#;

#[test]
#[ignore = "run by `.ci/long recipes`"]
fn recipes_stream_suspend_and_resume() {
    let packages = env::var_os("RINGBOLT_PACKAGES").expect("RINGBOLT_PACKAGES names the wheel's directory");
    let faults = read("server/tests/manual/recipe_faults.py");
    let page = format!("{}```python\n{faults}```\n", read("docs/guides/recipes.md"));

    let mut shell = shell(Duration::from_secs(600));
    shell.env("DIST", packages).env("SERVER", server_program()).env_remove("PYTHONPATH");
    shell.env("PIP_CONSTRAINT", concat!(env!("CARGO_MANIFEST_DIR"), "/manual/recipes.txt"));
    run_in(shell, SETUP, &page).unwrap_or_else(|error| panic!("{error}"));
}
