//! Pastes the README into a shell, without its `cargo` lines and without a pause between the commands.

use ringbolt_testkit::{command_program, generator_program, server_program, tuner_program};
use std::time::Duration;

use super::page::{blocks, read, run_in, shell};

/// Makes the directory look like a checkout after `cargo demo`. The tuner gets a fake host, so `sudo` needs
/// no root. The runs are short, and a run with a count is not judged by the rate that the host allowed it.
const SETUP: &str = r#"
mkdir -p target/demo host/proc/sys/vm host/sys/devices/system/cpu
echo 60 >host/proc/sys/vm/swappiness
cp /sys/devices/system/cpu/online host/sys/devices/system/cpu
ln -s "$SERVER" "$CLIENT" target/demo
cat >target/demo/ringbolt-tune <<'END'
#!/bin/sh
exec "$TUNER" --root "$PWD/host" "$@"
END
cat >target/demo/ringbolt-loadgen <<'END'
#!/bin/sh
short='--rate 1k --duration 200ms --warm-up 50ms --count 100000000'
case $1 in compare) short= ;; ab) short="$short --rounds 2" ;; esac
RINGBOLT_TUNE=$PWD/target/demo/ringbolt-tune exec "$GENERATOR" "$@" $short
END
chmod +x target/demo/ringbolt-{tune,loadgen}
# sudo has a PATH of its own, so the README must give it a path.
sudo() { [[ $1 == */* ]] && "$@"; }
"#;

const OUTCOME: &str = r#"
```sh
grep -o -m1 '<svg' comparison.html
cat host/proc/sys/vm/swappiness
echo "running jobs: $(jobs -r | wc -l)"
```
```text
<svg
60
running jobs: 0
```
"#;

/// A container may not have core 0.
fn first_allowed_core() -> String {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let cores = status.split_once("Cpus_allowed_list:").expect("an affinity").1.trim_start();
    cores.chars().take_while(char::is_ascii_digit).collect()
}

#[test]
fn readme_runs_a_task_and_compares_a_profile() {
    let readme = read("README.md").replace("--cores 0", &format!("--cores {}", first_allowed_core()));
    // After such a block, `run_in` would wait for the program.
    assert!(blocks(&readme).iter().all(|block| !block.body.ends_with("&\n")));
    let mut shell = shell(Duration::from_secs(240));
    shell.env("SERVER", server_program()).env("CLIENT", command_program());
    shell.env("GENERATOR", generator_program()).env("TUNER", tuner_program());
    run_in(shell, SETUP, &(readme + OUTCOME)).unwrap_or_else(|error| panic!("{error}"));
}
