//! `ringbolt-server keys`: makes and shows keys, and issues credentials. Secrets go to files that only their
//! owner reads, never to the terminal; none is taken from the command line.

use super::file_argument::{self, input_name, is_standard};
use super::realm::Realm;
use crate::audit::{Key, State};
use crate::auth::jwt::token;
use crate::io::files::{create, named};
use crate::io::secrets;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::{ArgMatches, Command, arg};
use nkeys::{KeyPair, XKey};
use serde_json::json;
use std::path::Path;
use zeroize::Zeroizing;

const NEW_HELP: &str = "\
operator, account and user create an nkey seed, and curve creates an encryption key for auth callouts; the \
public key is printed. token creates a bearer token for the admin API. audit creates an audit_key_file.";

pub fn command() -> Command {
    let kinds = ["operator", "account", "user", "curve", "token", "audit"];
    let user = [arg!(<DIR> "Directory created by `keys init`"), arg!(<NAME> "User name")];
    let options = [
        arg!(--publish <SUBJECT>... "Subject the user may publish to; repeatable [default: all]"),
        arg!(--subscribe <SUBJECT>... "Subject the user may subscribe to; repeatable [default: all]"),
        arg!(--responses "Allow one reply to each request the user receives"),
        arg!(--expires <TIME> "Lifetime of the credentials, such as 30d [default: unlimited]")
            .value_parser(humantime::parse_duration),
        arg!(--bearer "Accept the JWT alone, without a signature from the user's key"),
    ];
    let subcommands = [
        Command::new("new")
            .about("Create a key or token in a file that only its owner can read")
            .after_help(NEW_HELP)
            .args([arg!(<KIND> "Kind of secret").value_parser(kinds), arg!(<FILE> "File to create")]),
        Command::new("show")
            .about("Print the public key of a seed, or the claims of a JWT")
            .arg(arg!(<FILE> "Seed, JWT or .creds file, or - for standard input")),
        Command::new("init")
            .about("Create an operator, accounts SYS and APP, sys.creds and access.conf")
            .arg(arg!(<DIR> "Output directory")),
        Command::new("user")
            .about("Create DIR/NAME.creds for a user in account APP")
            .args(&user)
            .args(options),
        Command::new("revoke").about("Revoke a user; takes effect when the server reloads").args(&user),
    ];
    Command::new("keys")
        .about("Create and inspect keys, tokens and user credentials")
        .subcommand_required(true)
        .subcommands(subcommands)
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    secrets::seal().map_err(|error| format!("cannot disable core dumps: {error}"))?;
    let (name, matches) = matches.subcommand().expect("clap requires it");
    let text = |name: &str| matches.get_one::<String>(name).expect("clap requires it").as_str();
    let list = |name: &str| matches.get_many::<String>(name).map(Iterator::collect::<Vec<_>>);
    let realm = || Realm(text("DIR").as_ref());
    match name {
        "new" => new(text("KIND"), text("FILE").as_ref()),
        "show" => show(text("FILE").as_ref()),
        "init" => realm().init(),
        "revoke" => realm().revoke(text("NAME")),
        _ => {
            let terms = json!({
                "pub": { "allow": list("publish") }, "sub": { "allow": list("subscribe") },
                "resp": matches.get_flag("responses").then(|| json!({ "max": 1 })),
                "bearer_token": matches.get_flag("bearer").then_some(true),
            });
            realm().user("APP", text("NAME"), terms, matches.get_one("expires").copied())
        }
    }
}

fn new(kind: &str, path: &Path) -> Result<String, String> {
    if is_standard(path) {
        return Err("secrets are not written to standard output: give a file name".to_owned());
    }
    let mut random = Zeroizing::new([0; 32]);
    aws_lc_rs::rand::fill(&mut *random).map_err(|_| "the system random number generator failed")?;
    let seed = |seed: Result<String, _>| Zeroizing::new(seed.expect("it has one"));
    let (secret, words) = match kind {
        "token" => (BASE64_URL_SAFE_NO_PAD.encode(*random).into(), Some("")),
        "audit" => {
            let state = State { key: Key::first(&random), sequence: 0, mac: String::new() };
            (
                state.text(),
                Some("copy this key to another host before the server uses it: `audit verify` needs it\n"),
            )
        }
        "curve" => (seed(XKey::new().seed()), None),
        "operator" => (seed(KeyPair::new_operator().seed()), None),
        "account" => (seed(KeyPair::new_account().seed()), None),
        _ => (seed(KeyPair::new_user().seed()), None),
    };
    create(path, &secret).map_err(named(path))?;
    words.map_or_else(|| show(path), |words| Ok(words.to_owned()))
}

fn show(path: &Path) -> Result<String, String> {
    let public = |seed: &str| {
        KeyPair::from_seed(seed)
            .map(|key| key.public_key())
            .or_else(|_| XKey::from_seed(seed).map(|key| key.public_key()))
            .ok()
    };
    if path.to_str().and_then(public).is_some() {
        return Err(
            "expected a file name, got a seed: other users may have seen it, so replace it".to_owned()
        );
    }
    let text = Zeroizing::new(file_argument::read_text(path).map_err(named(input_name(path)))?);
    let shown = match token::in_file(&text) {
        "" => text.split_whitespace().find_map(public).ok_or("the file contains no seed or JWT"),
        jwt => token::verified(jwt).map(|claims| format!("{claims:#}")),
    };
    Ok(shown.map_err(named(input_name(path)))? + "\n")
}
