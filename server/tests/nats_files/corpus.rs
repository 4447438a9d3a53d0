//! Files as people write them, in `corpus/`: both servers take the same ones, and they come to the same.
//!
//! What ringbolt does not serve yet it is told to let be, and nats-server gets the file without it. A hashed
//! password in these files is that of [`SECRET`], and an nkey has one of [`SEEDS`].

use super::effect;
use super::server::{Claim, ENVIRONMENT, nats_server, ringbolt, verdict};
use ringbolt_needs::needs;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

const SECRET: &str = "s3cret";
const SEEDS: [&str; 2] = [
    "SUAGQL43AGOMLXKVBIJWVGNMLEC6WGDXWFOC2DTUJC4OXXI7IUCT7KXXSQ",
    "SUAHICN64TYAC57C3VUNITMB2DGNZGLWCTRKLGPSNB5BHGV65KA4ECR3ZI",
];

/// What ringbolt does not serve yet, and TLS, whose certificates are not there.
const NOT_SERVED: &[&str] =
    &["auth_callout", "cluster", "gateway", "jetstream", "leafnodes", "mqtt", "tls", "websocket"];

/// Every file that a server is started with: in a folder with a `nats.conf`, that one includes the others.
fn files(folder: &Path) -> Vec<PathBuf> {
    let whole = folder.join("nats.conf");
    if whole.exists() {
        return vec![whole];
    }
    let mut paths: Vec<PathBuf> =
        folder.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    paths.iter().flat_map(|path| if path.is_dir() { files(path) } else { vec![path.clone()] }).collect()
}

/// Copies a folder, every text changed by `edit`.
fn copy(from: &Path, to: &Path, edit: fn(&str) -> String) {
    std::fs::create_dir_all(to).expect("a new folder");
    for entry in from.read_dir().expect("a folder") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target, edit);
        } else {
            let text = std::fs::read_to_string(&path).expect("text");
            std::fs::write(target, edit(&text)).expect("writes");
        }
    }
}

/// Nothing listens outside of this host.
fn at_home(text: &str) -> String {
    text.replace("0.0.0.0", "127.0.0.1")
}

/// Without the lines that begin what is not served, and those up to its end.
fn served(text: &str) -> String {
    let (mut kept, mut open) = (String::new(), 0);
    for line in at_home(text).lines() {
        let key = line.trim_start().trim_start_matches('"').split(|letter: char| !is_of_name(letter)).next();
        let begins = open == 0 && key.is_some_and(|key| NOT_SERVED.contains(&key));
        if begins || open > 0 {
            open += line.matches(['{', '[']).count();
            open -= line.matches(['}', ']']).count();
        } else {
            kept += line;
            kept.push('\n');
        }
    }
    kept
}

fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Keys and values of a file, and of what it includes.
fn words(file: &Path) -> Vec<String> {
    let is_alone = !file.ends_with("nats.conf");
    let parts = if is_alone { vec![file.to_owned()] } else { parts(file.parent().expect("a folder")) };
    parts.iter().flat_map(|part| words_of(&std::fs::read_to_string(part).expect("text"))).collect()
}

fn words_of(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");
    let ends = |letter: char| letter.is_whitespace() || "{}[],;:=".contains(letter);
    let (mut words, mut rest) = (Vec::new(), text.trim_start_matches(ends));
    while let Some(first) = rest.chars().next() {
        let (word, behind) = match first {
            '"' | '\'' => rest[1..].split_once(first).expect("a closing quote"),
            _ => rest.split_at(rest.find(ends).unwrap_or(rest.len())),
        };
        words.push(word.to_owned());
        rest = behind.trim_start_matches(ends);
    }
    words
}

fn parts(folder: &Path) -> Vec<PathBuf> {
    let paths = folder.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { parts(&path) } else { vec![path] }).collect()
}

/// Every user with every password, right ones and wrong ones.
fn claims(words: &[String]) -> Vec<Claim> {
    let meant = |word: &String| match word.strip_prefix('$') {
        Some(hash) if hash.starts_with('2') => SECRET.to_owned(),
        Some(name) => {
            let outside = ENVIRONMENT.iter().find(|(known, _)| *known == name);
            let own = || words.iter().position(|word| word == name).map(|place| words[place + 1].clone());
            outside.map(|(_, value)| (*value).to_owned()).or_else(own).unwrap_or_default()
        }
        None => word.clone(),
    };
    let behind = |keys: &[&str]| -> BTreeSet<String> {
        let pairs = words.windows(2).filter(|pair| keys.contains(&pair[0].to_lowercase().as_str()));
        pairs.map(|pair| meant(&pair[1])).collect()
    };
    let mut claims = vec![Claim::Nobody];
    for user in behind(&["user", "username"]) {
        let passwords = behind(&["pass", "password"]).into_iter().chain(["wrong".to_owned()]);
        claims.extend(passwords.map(|password| Claim::User(user.clone(), password)));
    }
    for token in behind(&["token"]) {
        claims.extend([token.clone() + "x", token].map(Claim::Token));
    }
    if words.iter().any(|word| word == "nkey") {
        claims.extend(SEEDS.map(|seed| Claim::Nkey(seed.to_owned())));
    }
    claims
}

/// Every word that could be one, with something in the place of wildcards.
fn subjects(words: &[String]) -> Vec<String> {
    let fits = |word: &&String| {
        !word.is_empty() && word.chars().all(|letter| is_of_name(letter) || ".*>$-".contains(letter))
    };
    let literal = words.iter().filter(fits).map(|word| word.replace('*', "any").replace('>', "any.thing"));
    literal.collect::<BTreeSet<_>>().into_iter().collect()
}

#[needs(nats_server)]
#[test]
fn files_as_people_write_them_come_to_the_same_as_with_nats_server() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("nats_files/corpus");
    let copies = tempfile::tempdir().expect("a temporary directory");
    let (whole, without) = (copies.path().join("whole"), copies.path().join("served"));
    copy(&corpus, &whole, at_home);
    copy(&corpus, &without, served);
    let files = files(&corpus);
    assert!(files.len() >= 60, "{} files", files.len());
    let (next, let_in, wrong) = (AtomicUsize::new(0), AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(file) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let name = file.strip_prefix(&corpus).expect("it is in there");
                    match compare(&without.join(name), &whole.join(name), &words(file)) {
                        Ok(count) => {
                            let_in.fetch_add(count, Ordering::Relaxed);
                        }
                        Err(text) => {
                            let text = format!("-- {}\n{text}", name.display());
                            wrong.lock().expect("no panic").push(text);
                        }
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner().expect("no panic");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let let_in = let_in.into_inner();
    assert!(let_in > files.len(), "clients were let in {let_in} times");
}

/// How many were let in, or what differs.
fn compare(theirs: &Path, ours: &Path, words: &[String]) -> Result<usize, String> {
    let ringbolt = || {
        let mut command = ringbolt();
        command.args(["--ignore", &NOT_SERVED.join(",")]);
        command
    };
    let (taken, their_words) = verdict(nats_server(), theirs);
    let (own, own_words) = verdict(ringbolt(), ours);
    let is_mistaken = theirs.parent().is_some_and(|folder| folder.ends_with("mistakes"));
    if taken != own || taken == is_mistaken {
        return Err(format!("nats-server: {taken} {their_words}\nringbolt: {own} {own_words}"));
    }
    if !taken {
        return Ok(0);
    }
    match effect::compare((&nats_server, theirs), (&ringbolt, ours), &claims(words), &subjects(words)) {
        Ok(0) => Err("nobody is let in".to_owned()),
        compared => compared,
    }
}
