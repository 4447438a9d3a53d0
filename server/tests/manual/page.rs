//! Turns a Markdown page into a shell script, runs it and compares its output with the page.

use ringbolt_testkit::server_program;
use std::ffi::OsStr;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ringbolt_server::config::Sources;
use ringbolt_server::config::settings::Setting;

const PRELUDE: &str = r#"
set -eo pipefail
trap 'kill -9 $(jobs -p) 2>/dev/null || true; ringbolt-server cluster stop &>/dev/null || true' EXIT
await_server() {
    until curl --noproxy "*" -fso /dev/null "http://$RINGBOLT_ADMIN/readyz"; do kill -0 $!; sleep 0.1; done
}
# What the subscriber prints counts as output of the next block.
await_subscriber() {
    until grep -q '^Listening on' "$block.out"; do kill -0 $!; sleep 0.1; done
    ln "$block.out" "$((block + 1)).out"
}
await_line() {
    local line
    read -r line
    until grep -qxF "$line" "$block.out"; do kill -0 $!; sleep 0.1; done
}
export RINGBOLT_URL=$RINGBOLT_NATIVE
"#;

const USE_TEST_BUILD: &str = r#"
PATH=${SERVER%/*}:${CLIENT%/*}:$PATH
python3() { command "$PYTHON" "$@"; }
"#;

pub struct Block<'a> {
    pub language: &'a str,
    pub body: &'a str,
}

impl Block<'_> {
    pub fn file_name(&self) -> Option<&str> {
        let line = self.body.lines().next()?;
        let comment = line.strip_prefix("# ").or_else(|| line.strip_prefix("// "))?;
        (comment.contains('.') && !comment.contains([' ', '/'])).then_some(comment)
    }

    fn starts_a_program(&self) -> bool {
        let is_program = |line: &str| line.starts_with("python ") || line.starts_with("node ");
        self.body.lines().any(|line| is_program(line) && line.ends_with('&'))
    }

    /// The shell commands that carry out this block.
    fn commands(&self, next: Option<&Self>) -> String {
        let body = self.body;
        match (self.file_name(), self.language) {
            (Some(name), _) => format!("cat >{name} <<'END_OF_BLOCK'\n{body}END_OF_BLOCK\n"),
            (None, "python") => format!("python3 - <<'END_OF_BLOCK'\n{body}END_OF_BLOCK\n"),
            (None, "sh") if self.starts_a_program() => {
                let line = next.and_then(|output| output.body.lines().last()).expect("the program's output");
                format!("{body}await_line <<'END_OF_BLOCK'\n{line}\nEND_OF_BLOCK\n")
            }
            (None, "sh") if body.starts_with("ringbolt ") && body.ends_with("&\n") => {
                format!("{body}await_subscriber\n")
            }
            (None, "sh") if body.ends_with("&\n") => format!("{body}await_server\n"),
            // `set -e` ignores a failure on the left of `&&`.
            (None, "sh") => format!("{body}test $? = 0\n"),
            _ => String::new(),
        }
    }
}

pub fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).expect(path)
}

pub fn blocks(text: &str) -> Vec<Block<'_>> {
    let fenced = text.split("```").skip(1).step_by(2);
    let parts = fenced.map(|block| block.split_once('\n').expect("a fence ends its line"));
    parts.map(|(language, body)| Block { language, body }).collect()
}

/// A port below the ephemeral range, so that no other test takes it while a page restarts its server.
fn free_port() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = 20_000 + std::process::id() % 50 * 200;
    let mut ports = (0..1000).map(|_| first + NEXT.fetch_add(1, Ordering::Relaxed));
    ports.find(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok()).expect("a free port")
}

/// Moves the default listeners to free ports, both in the page and in the server's environment.
fn use_free_ports(text: &str, shell: &mut Command) -> String {
    let mut text = text.to_owned();
    for port in [":8080", ":6222"] {
        text = text.replace(port, &format!(":{}", free_port()));
    }
    let mqtt = free_port();
    text = text.replace(":1883", &format!(":{mqtt}"));
    for program in ["mosquitto_pub", "mosquitto_sub", "mosquitto_rr"] {
        text = text.replace(&format!("{program} -"), &format!("{program} -p {mqtt} -"));
    }
    for key in ["nats", "native", "admin"] {
        let setting = Setting::find(key).expect("a listener setting");
        let (host, default) = setting.default.split_once(':').expect("a default");
        let port = free_port();
        for separator in [':', '/'] {
            text = text.replace(&format!("{separator}{default}"), &format!("{separator}{port}"));
        }
        shell.env(setting.environment(), format!("{host}:{port}"));
    }
    text
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern.trim() == line.trim() };
    let Some(rest) = line.trim().strip_prefix(start.trim()) else { return false };
    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|rest| matches(pattern, rest))
}

/// Runs a page with the programs of the test build.
pub fn run(text: &str, python: &OsStr) -> Result<(), String> {
    let mut shell = shell(Duration::from_secs(120));
    shell.env("SERVER", server_program()).env("PYTHON", python).env("no_proxy", "*");
    shell.env("CLIENT", ringbolt_testkit::command_program());
    run_in(shell, USE_TEST_BUILD, text)
}

pub fn shell(limit: Duration) -> Command {
    // `timeout` kills its whole process group, which includes the page's servers.
    let mut shell = Command::new("timeout");
    shell.args(["--signal=KILL", &limit.as_secs().to_string(), "bash", "-c"]);
    shell
}

/// Runs the commands `setup` and then the page, in an empty directory.
pub fn run_in(mut shell: Command, setup: &str, text: &str) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // `ringbolt` must not follow the saved contexts of the user who runs the tests.
    shell.current_dir(&directory).env("XDG_CONFIG_HOME", directory.path().join("config"));
    let text = use_free_ports(text, &mut shell);
    let blocks = blocks(&text);
    assert!(blocks.iter().any(|block| block.language == "sh"), "the page has no commands");

    let mut script = PRELUDE.to_owned() + setup;
    for (index, block) in blocks.iter().enumerate() {
        let commands = block.commands(blocks.get(index + 1));
        script += &format!("block={index}\nexec >>{index}.out 2>&1\n{commands}");
    }
    let status = shell.arg(script).status().expect("timeout and bash are installed");
    let output = |index| fs::read_to_string(directory.path().join(format!("{index}.out"))).ok();
    let outputs: Vec<String> = (0..blocks.len()).map_while(output).collect();
    if !status.success() {
        let failed = blocks[outputs.len().saturating_sub(1)].body;
        return Err(format!("{status} in:\n{failed}\noutput of the page:\n{}", outputs.concat()));
    }

    for (index, block) in blocks.iter().enumerate() {
        if block.language == "toml" {
            let parsed = Sources::defaults().add_toml(block.body, Path::new("example"));
            parsed.map_err(|error| format!("{error:?}"))?;
        } else if block.language == "text" {
            let mut printed = outputs[index - 1].lines();
            if !block.body.lines().all(|pattern| printed.any(|line| matches(pattern, line))) {
                return Err(format!("expected:\n{}\nprinted:\n{}", block.body, outputs[index - 1]));
            }
        }
    }
    Ok(())
}
