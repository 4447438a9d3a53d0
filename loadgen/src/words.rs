//! What is printed of results: a reader that has seen enough closes its end, any other failure is one.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write, stdout};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

/// Not everything could be printed, and its reader is still there.
static FAILED: AtomicBool = AtomicBool::new(false);

pub fn say(text: impl Display) {
    heed(print(stdout().lock(), &text.to_string()));
}

/// A line beside the results. Who does not hear it gets the results all the same.
pub fn tell(text: impl Display) {
    let _ = print(io::stderr().lock(), &format!("{text}\n"));
}

/// Waits for a full pipe also if it does not block. ssh makes the pipes that it inherits so.
fn print(mut output: impl Write, text: &str) -> io::Result<()> {
    let mut rest = text.as_bytes();
    loop {
        let step = if rest.is_empty() { output.flush().map(|()| 0) } else { output.write(rest) };
        match step {
            Ok(0) => return Ok(()),
            Ok(length) => rest = &rest[length..],
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            Err(error) => return Err(error),
        }
    }
}

/// Looks at what became of something that was printed.
pub fn heed(printed: io::Result<()>) {
    let Err(error) = printed else { return };
    if error.kind() != ErrorKind::BrokenPipe && !FAILED.swap(true, Ordering::Relaxed) {
        let _ = writeln!(io::stderr(), "ringbolt-loadgen: standard output: {error}");
    }
}

/// The exit status, which is none of success if something could not be printed.
pub fn status(otherwise: ExitCode) -> ExitCode {
    if FAILED.load(Ordering::Relaxed) { ExitCode::from(2) } else { otherwise }
}

/// The exit status of a command that has run to its end.
pub fn verdict(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Masks passwords and tokens, also in a word that holds the flags of a server.
pub fn redact(words: impl IntoIterator<Item = String>) -> Vec<String> {
    const MASK: &str = "[REDACTED]";
    let is_secret = |flag: &str| {
        flag.starts_with("--")
            && ["-pass", "-password", "-token", "-auth"].iter().any(|end| flag.ends_with(end))
    };
    let mut follows_flag = false;
    let mask = |word: String| {
        if std::mem::replace(&mut follows_flag, is_secret(&word) && !word.contains(' ')) {
            return MASK.to_owned();
        }
        match word.split_once('=') {
            Some((flag, _)) if is_secret(flag) && !flag.contains(' ') => format!("{flag}={MASK}"),
            Some((flag, value)) if !flag.contains(' ') => {
                format!("{flag}={}", redact([value.to_owned()]).concat())
            }
            _ if word.contains(' ') => redact(word.split_whitespace().map(str::to_owned)).join(" "),
            // A list of routes, each with USER:PASSWORD@ before its host.
            _ => {
                let route = |route: &str| match route.rsplit_once('@') {
                    Some((login, host)) if login.contains(':') => format!("{MASK}@{host}"),
                    _ => route.to_owned(),
                };
                Vec::from_iter(word.split(',').map(route)).join(",")
            }
        }
    };
    words.into_iter().map(mask).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn secrets_are_masked_wherever_they_stand() {
        let shown = |words: &[&str]| super::redact(words.iter().map(|&word| word.to_owned())).join(" ");
        for words in [
            &["--password", "a secret"][..],
            &["--token=a secret"],
            &["--server-flags", "--cluster-password secret --shards 2"],
            &["--a=--cluster-password=secret"],
            &["--b", "nats --cluster-routes a:secret@one:6222,a:secret@two:6222"],
        ] {
            assert!(!shown(words).contains("secret"), "{}", shown(words));
        }
        let plain =
            ["--server-via", "ssh root@bus", "--a", "nats@127.0.0.1:4333 x", "--admin-token-file", "f"];
        assert_eq!(shown(&plain), plain.join(" "));
    }
}
