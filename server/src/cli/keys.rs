//! `ringbolt-server keys`: makes and shows keys, and issues credentials. Secrets go to files that only their
//! owner reads, never to the terminal; none is taken from the command line.

use super::realm::Realm;
use crate::audit::{Key, State};
use crate::authority::token;
use crate::io::files::{create, named};
use crate::io::secrets;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::{Arg, ArgAction, ArgMatches, Command, arg};
use nkeys::{KeyPair, XKey};
use serde_json::json;
use std::path::Path;
use zeroize::Zeroizing;

const HELP: &str = "\
Makes and shows keys, and issues credentials for tests and small set-ups

{usage-heading} ringbolt-server keys COMMAND

  new KIND FILE     Writes a secret: an nkey of an operator, an account or a user, or a curve key for
                    callouts, and prints its public key; a token for the admin address; an audit key
  show FILE         Prints the public key of a seed, or the claims of a JWT or a .creds file
  init DIR          Makes an operator with the accounts SYS and APP, sys.creds, and access.conf
  user DIR NAME     Writes DIR/NAME.creds for a user of APP
      --publish SUBJECT, --subscribe SUBJECT    All that it may; each may be repeated [default: everything]
      --responses                               It may answer what it is asked
      --expires TIME                            After so long, like 30d [default: never]
      --bearer                                  Its JWT is enough, without a signature
  revoke DIR NAME   Revokes that user, from the next reload of the server on
";

pub fn command() -> Command {
    let list = |name| Arg::new(name).long(name).value_name("SUBJECT").action(ArgAction::Append);
    let (kinds, named) =
        (["operator", "account", "user", "curve", "token", "audit"], [arg!(<DIR>), arg!(<NAME>)]);
    let expires = arg!(--expires <TIME>).value_parser(humantime::parse_duration);
    let all = [
        Command::new("new").args([arg!(<KIND>).value_parser(kinds), arg!(<FILE>)]),
        Command::new("show").arg(arg!(<FILE>)),
        Command::new("init").arg(arg!(<DIR>)),
        Command::new("user").args(&named).args([
            list("publish"),
            list("subscribe"),
            arg!(--responses),
            expires,
            arg!(--bearer),
        ]),
        Command::new("revoke").args(&named),
    ];
    let keys = Command::new("keys").about("Makes and shows keys, and issues credentials").help_template(HELP);
    keys.subcommand_required(true).subcommands(all.map(|one| one.help_template(HELP)))
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    secrets::seal().map_err(|error| format!("core dumps cannot be switched off: {error}"))?;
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
    let mut random = Zeroizing::new([0; 32]);
    aws_lc_rs::rand::fill(&mut *random).map_err(|_| "the system has no random numbers")?;
    let seed = |seed: Result<String, _>| Zeroizing::new(seed.expect("it has one"));
    let (secret, words) = match kind {
        "token" => (BASE64_URL_SAFE_NO_PAD.encode(*random).into(), Some("")),
        "audit" => {
            let state = State { key: Key::first(&random), sequence: 0, mac: String::new() };
            (
                state.text(),
                Some("copy it to another host before the server first uses it: `audit verify` needs it\n"),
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
        return Err("that is a seed, and other users may have seen it by now: name a file".to_owned());
    }
    let text = Zeroizing::new(std::fs::read_to_string(path).map_err(named(path))?);
    let shown = match token::in_file(&text) {
        "" => text.split_whitespace().find_map(public).ok_or("there is neither a seed nor a JWT in it"),
        jwt => token::verified(jwt).map(|claims| format!("{claims:#}")),
    };
    Ok(shown.map_err(named(path))? + "\n")
}
