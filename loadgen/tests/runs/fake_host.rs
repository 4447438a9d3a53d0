//! The real tuner, confined to a few kernel settings in a temporary directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const TUNER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sysctl/ringbolt-tune");
const SETTINGS: [(&str, &str); 3] = [
    ("proc/sys/vm/swappiness", "60\n"),
    ("proc/sys/vm/stat_interval", "1\n"),
    ("proc/sys/net/core/rmem_max", "212992\n"),
];

pub struct FakeHost(TempDir);

impl FakeHost {
    pub fn new() -> FakeHost {
        let host = FakeHost(TempDir::new().expect("a directory"));
        for (path, value) in SETTINGS {
            host.put(path, value);
        }
        // The server runs on real cores, which the tuner looks up.
        let online = fs::read_to_string("/sys/devices/system/cpu/online").expect("/sys is mounted");
        host.put("sys/devices/system/cpu/online", &online);
        let (root, path) = (host.path().display(), std::env::var("PATH").expect("a PATH"));
        host.script(
            "tuner",
            &format!("export PATH='{root}/bin:{path}'\nexec '{TUNER}' --root '{root}' \"$@\""),
        );
        host
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// The value for `RINGBOLT_TUNE`.
    pub fn tuner(&self) -> PathBuf {
        self.path().join("tuner")
    }

    pub fn put(&self, path: &str, text: &str) -> PathBuf {
        let path = self.path().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        fs::write(&path, text).expect("a file");
        path
    }

    /// Writes a shell script. Those in `bin` come first on the tuner's `PATH`.
    pub fn script(&self, path: &str, body: &str) -> PathBuf {
        // A file that this process wrote may still be open in a child that another test is starting, and
        // could then not be executed. So cp writes it.
        let draft = self.put(&format!("{path}.draft"), &format!("#!/bin/sh\n{body}\n"));
        let path = self.path().join(path);
        assert!(Command::new("cp").arg(draft).arg(&path).status().expect("cp runs").success());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("its mode");
        path
    }

    pub fn tune(&self, arguments: &[&str]) {
        let output = Command::new(self.tuner()).args(arguments).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }

    /// Whether the tuner has ever taken its lock.
    pub fn was_used(&self) -> bool {
        self.path().join("var/lib/ringbolt-tune/lock").exists()
    }

    /// The contents of the settings and the journals.
    pub fn state(&self) -> Vec<Option<String>> {
        let journals = ["var/lib/ringbolt-tune/journal", "var/lib/ringbolt-tune/trial"];
        let paths = SETTINGS.iter().map(|(path, _)| *path).chain(journals);
        paths.map(|path| fs::read_to_string(self.path().join(path)).ok()).collect()
    }
}
