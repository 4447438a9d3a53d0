//! Settings through the real process: what `check-config` and `print-config` say, and the exit codes.

use crate::harness::server::program;
use std::path::Path;
use std::process::{Command, Output};

const EXIT_HOST: i32 = 1;
const EXIT_CONFIG: i32 = 2;

fn output(command: &mut Command) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command.output().expect("the server binary runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("UTF-8");
    (status.code(), text(stdout), text(stderr))
}

fn file(directory: &Path, text: &str) -> String {
    let path = directory.join("ringbolt.toml");
    std::fs::write(&path, text).expect("writes");
    path.to_str().expect("UTF-8").to_owned()
}

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn the_defaults_are_valid() {
    let (code, stdout, stderr) = output(program().arg("check-config"));
    assert_eq!((code, stdout.as_str()), (Some(0), "the configuration is valid\n"));
    assert!(stderr.contains("checking ") && stderr.lines().count() == 1, "{stderr}");
}

#[ringbolt_needs::needs(namespaces)]
#[test]
fn a_check_without_arguments_reads_the_file_of_the_package() {
    let check = |words: &str| {
        let script = format!(
            "mount -t tmpfs none /etc; mkdir /etc/ringbolt; echo 'shards = 0x' >/etc/ringbolt/ringbolt.toml
             exec \"$0\" {words}"
        );
        let mut command = Command::new("unshare");
        ringbolt_testkit::launch::remove_inherited_settings(&mut command);
        output(command.args(["-rm", "sh", "-ec", &script]).arg(ringbolt_testkit::server_program()))
    };
    for (words, code, told) in [
        ("check-config", EXIT_CONFIG, "/etc/ringbolt/ringbolt.toml: is not valid TOML"),
        ("check-host", EXIT_CONFIG, "/etc/ringbolt/ringbolt.toml: is not valid TOML"),
        ("check-config --shards 1", 0, "and not /etc/ringbolt/ringbolt.toml"),
    ] {
        let (found, _, stderr) = check(words);
        assert!(found == Some(code) && stderr.contains(told), "{words}: {found:?} {stderr}");
    }
}

#[test]
fn a_variable_that_is_no_setting_is_told_and_keeps_nothing_from_starting() {
    let (code, stdout, stderr) = output(
        program()
            .args(["check-config", "--shards", "1"])
            .env("RINGBOLT_NAEM", "a")
            // A Service of Kubernetes that is called ringbolt sets these in every pod.
            .env("RINGBOLT_PORT", "tcp://10.0.0.1:4222")
            .env("RINGBOLT_SERVICE_HOST", "10.0.0.1"),
    );
    assert_eq!((code, stdout.as_str()), (Some(0), "the configuration is valid\n"));
    assert!(stderr.contains("RINGBOLT_NAEM") && stderr.lines().count() == 1, "{stderr}");
}

#[test]
fn a_misspelt_rule_for_tasks_is_an_error_if_it_denies_and_a_warning_if_it_allows() {
    let directory = directory();
    let check = |command: &[&str], deny: &str| {
        let allow =
            r#"["$TASKAPI.sumbit.ticket", "$TASKAPI.get", "$TASKAPI.*.a", "$TASKAPI.>", "TASKAPI.x"]"#;
        let rules = format!("{{ publish: {{ allow: {allow}, deny: {deny:?} }} }}");
        let users =
            format!("authorization {{ users: [{{ user: app, password: p, permissions: {rules} }}] }}");
        output(program().args(command).arg(file(directory.path(), &users)))
    };
    for deny in ["$TASKAPI.delete.>", "$TASK.job.a", "$TASKAPI.*", "$TASKFORCE.>"] {
        let (code, _, stderr) = check(&["check-config", "--access-file"], deny);
        assert_eq!((code, stderr.lines().count()), (Some(0), 1), "{stderr}");
        assert!(stderr.contains("warning: the rule $TASKAPI.sumbit.ticket of user 'app'"), "{stderr}");
    }
    for deny in ["$TASKAPI.delte.>", "$TASKAPI.Delete", "$TASKSAPI.delete.>", "$taskapi.get"] {
        let (code, _, stderr) = check(&["check-config", "--access-file"], deny);
        assert_eq!(code, Some(2), "{deny}: {stderr}");
        assert!(stderr.contains(&format!("the deny rule {deny} of user 'app' denies no task request")));
        assert_eq!(check(&["nats", "-t", "-c"], deny).0, Some(0));
    }
}

#[test]
fn a_flag_wins_over_the_environment_and_the_environment_over_the_file() {
    let directory = directory();
    let path = file(directory.path(), "wait = \"latency\"\nname = \"file\"\nping_interval = \"9s\"\n");
    let (code, stdout, stderr) = output(
        program()
            .args(["print-config", "--config", &path, "--name", "flag"])
            .env("RINGBOLT_NAME", "environment")
            .env("RINGBOLT_WAIT", "efficient"),
    );
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    for line in [
        "name = \"flag\"  # --name".to_owned(),
        "wait = \"efficient\"  # RINGBOLT_WAIT".to_owned(),
        format!("ping_interval = \"9s\"  # {path}"),
        "hello_timeout = \"5s\"  # default".to_owned(),
        "# pid_file is not set".to_owned(),
    ] {
        assert!(stdout.lines().any(|found| found == line), "{line} in {stdout}");
    }
}

#[test]
fn what_print_config_prints_is_a_file_that_means_the_same() {
    let flags = ["--cores", "0", "--outbox-bytes-max", "3MiB", "--admin", "off", "--name", "a \"b\" # \\"];
    let (code, printed, _) = output(program().arg("print-config").args(flags));
    assert_eq!(code, Some(0));
    let directory = directory();
    let path = file(directory.path(), &printed);
    let (code, again, stderr) = output(program().args(["print-config", "--config", &path]));
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let values = |text: &str| -> toml::Table { text.parse().expect("TOML") };
    assert_eq!(values(&printed), values(&again));
    assert_eq!(values(&again)["name"].as_str(), Some(flags[7]));
}

#[test]
fn print_config_masks_secrets_and_no_server_takes_the_mask_for_one() {
    let directory = directory();
    let text = "streams_key = 'hidden'\ncluster_password = 'hidden'\n\
                otlp_endpoint = 'http://u:hidden@127.0.0.1'\n\
                cluster_routes = ['127.0.0.1:1', 'u:hidden@127.0.0.1:2']\nleaf_remote_urls = '127.0.0.1:3'\n\
                [[leaf_users]]\nuser = 'u'\npassword = 'hidden'\n\
                [[leaf_remotes]]\nurls = 'hidden@127.0.0.1:4'";
    let path = file(directory.path(), text);
    let (_, printed, _) = output(
        program()
            .args(["print-config", "--config", &path, "--gateway-password", "hidden"])
            .env("RINGBOLT_STREAMS_PREVIOUS_KEY", "hidden"),
    );
    assert!(!printed.contains("hidden"), "{printed}");
    for line in ["gateway_password = { masked = true }  # --gateway-password", "urls = \"127.0.0.1:3\""] {
        assert!(printed.contains(line), "{line} in {printed}");
    }
    let (code, _, stderr) =
        output(program().args(["check-config", "--config", &file(directory.path(), &printed)]));
    assert_eq!((code, stderr.matches("is masked").count()), (Some(EXIT_CONFIG), 8), "{stderr}");
}

#[test]
fn a_misspelt_variable_is_an_error_and_another_unknown_one_is_not() {
    for (name, code) in [("ACCESSFILE", EXIT_CONFIG), ("LEAF_REMOTE_URL", EXIT_CONFIG), ("COLOUR", 0)] {
        let name = format!("RINGBOLT_{name}");
        let (found, _, stderr) = output(program().arg("check-config").env(&name, "nats://hub"));
        assert!(found == Some(code) && stderr.contains(&name), "{name}: {found:?}, {stderr}");
    }
}

#[test]
fn check_config_names_everything_that_is_wrong_in_one_run() {
    let directory = directory();
    let path = file(directory.path(), "outbox_byte_max = 1\nwait = \"fast\"\nnative = true\n");
    let (code, stdout, stderr) = output(
        program()
            .args(["check-config", "--config", &path, "--payload-bytes-max", "1XiB"])
            .args(["--slow-consumer-by-subject", "a..b=drop-oldest,c.>=drop-oldest,d=wait"])
            .env("RINGBOLT_PING_INTERVALL", "10s")
            .env("RINGBOLT_HELLO_TIMEOUT", "10"),
    );
    assert_eq!((code, stdout.as_str()), (Some(EXIT_CONFIG), ""));
    for sentence in [
        format!("outbox_byte_max: is not a setting (from {path}): did you mean outbox_bytes_max?"),
        format!("native: takes ADDR|off, not a boolean (from {path})"),
        "RINGBOLT_PING_INTERVALL: is not a setting (from the environment): did you mean ping_interval?"
            .into(),
        format!("wait: 'fast' is not one of latency, balanced, efficient (from {path})"),
        "payload_bytes_max: '1XiB' is not a size: write bytes, or 64KiB, 1MiB, 2GiB \
         (from --payload-bytes-max)"
            .into(),
        "slow_consumer_by_subject: 'a..b' is not a subject pattern: the subject has an empty token \
         (from --slow-consumer-by-subject)"
            .into(),
        "slow_consumer_by_subject: 'd=wait' needs a policy after '=': one of hold, disconnect, \
         drop-oldest, drop-newest, pause-publisher (from --slow-consumer-by-subject)"
            .into(),
        "hello_timeout: '10' is not a time up to 24h: write 500ms, 10s or 2m (from RINGBOLT_HELLO_TIMEOUT)"
            .into(),
    ] {
        let line = format!("ringbolt-server: {sentence}");
        assert!(stderr.lines().any(|found| found == line), "{line} in {stderr}");
    }
    assert_eq!(stderr.lines().count(), 8, "{stderr}");
}

#[test]
fn a_file_that_is_missing_or_no_toml_is_told_apart() {
    let (code, _, stderr) =
        output(program().args(["check-config", "--config", "/nonexistent/ringbolt.toml"]));
    assert_eq!(code, Some(EXIT_CONFIG));
    assert!(stderr.contains("/nonexistent/ringbolt.toml: cannot be read: "), "{stderr}");
    assert!(stderr.contains("No such file"), "{stderr}");
    let directory = directory();
    let path = file(directory.path(), "name = \"x\"\nwait = \n");
    let (code, _, stderr) = output(program().args(["check-config", "--config", &path]));
    assert_eq!(code, Some(EXIT_CONFIG));
    assert!(stderr.contains(&format!("{path}: is not valid TOML (")), "{stderr}");
    assert!(stderr.trim_end().ends_with("correct line 2"), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "one sentence: {stderr}");
}

#[test]
fn settings_that_contradict_each_other_are_refused() {
    for (flags, told) in [
        (&["--cores", "0", "--shards", "2"][..], "shards: 2 shards do not fit 1 cores"),
        (&["--native", "127.0.0.1:7", "--admin", "127.0.0.1:7"], "admin: 127.0.0.1:7 is also the native"),
        (
            &["--outbox-bytes-max", "64KiB"],
            "outbox_bytes_max: must fit the largest payload: set it to 1048576",
        ),
        (
            &["--receive-buffers", "32768", "--receive-buffer-bytes", "1MiB"],
            "receive_buffers: a shard's receive buffers are limited to 4GiB: set it to 4096 or less",
        ),
    ] {
        let (code, _, stderr) = output(program().arg("check-config").args(flags));
        assert_eq!(code, Some(EXIT_CONFIG), "{flags:?}");
        assert!(stderr.contains(told), "{told} in {stderr}");
    }
}

#[test]
fn an_unknown_flag_exits_like_a_wrong_setting() {
    let (code, _, stderr) = output(program().arg("--outbox-byte-max=1"));
    assert_eq!(code, Some(EXIT_CONFIG));
    assert!(stderr.contains("--outbox-bytes-max"), "names the closest: {stderr}");
}

#[test]
fn help_shows_every_setting_with_its_environment_variable() {
    let (code, stdout, _) = output(program().arg("--help"));
    assert_eq!(code, Some(0));
    for setting in ringbolt_server::config::settings::SETTINGS {
        assert!(stdout.contains(&format!("--{} <", setting.flag())), "{}", setting.key);
        assert!(stdout.contains(&setting.environment()), "{}", setting.key);
    }
}

#[test]
fn an_obstacle_of_the_host_has_an_exit_code_of_its_own() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound").to_string();
    let (code, _, stderr) = output(program().args([
        "--cores",
        "0",
        "--native",
        "127.0.0.1:0",
        "--nats",
        "off",
        "--admin",
        &address,
    ]));
    assert_eq!(code, Some(EXIT_HOST), "{stderr}");
    assert!(stderr.contains(&format!("cannot listen on {address} (")), "{stderr}");
    assert!(stderr.contains("stop the process that uses it, or choose another with --admin"), "{stderr}");
    let (code, _, stderr) =
        output(program().args(["check-host", "--cores", "1023", "--nats", "off", "--admin", "off"]));
    assert_eq!(code, Some(EXIT_HOST), "{stderr}");
    assert!(
        stderr.contains("core 1023 does not exist, is offline or is outside this process's cpuset"),
        "{stderr}"
    );
}

#[test]
fn a_flag_before_nats_is_an_error() {
    for flags in [&["--io", "epoll"][..], &["--shards=1"]] {
        // The invalid variable stops a server that would otherwise start, with a different message.
        let (code, _, stderr) =
            output(program().env("RINGBOLT_WAIT", "invalid").args(flags).args(["nats", "-c", "users.conf"]));
        assert_eq!(code, Some(EXIT_CONFIG));
        assert!(stderr.contains("`nats` must be the first argument"), "{stderr}");
    }
}

#[test]
fn errors_in_a_conf_file_point_to_the_cause() {
    let directory = directory();
    let path = directory.path().join("nats.conf");
    std::fs::write(&path, "authorization { user: a, password: b\n").expect("writes");
    let errors = |flag| output(program().args(["check-config", flag]).arg(&path)).2;
    assert!(errors("--config").contains("`ringbolt-server nats -c FILE`"));
    let stderr = errors("--access-file");
    assert!(stderr.contains("is missing") && !stderr.contains("no users"), "{stderr}");
}
