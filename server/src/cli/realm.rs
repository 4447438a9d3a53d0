//! A folder with an operator, its accounts and their users. A server needs `access.conf` and `accounts.conf`
//! of it, and no seed.

use crate::auth::jwt::claims::User;
use crate::auth::jwt::token::{self, SECOND, Token};
use crate::auth::omit_empty;
use crate::io::files::{create, named, replace};
use crate::io::unix_nanos;
use nkeys::KeyPair;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

const ACCOUNTS: &str = "accounts.conf";

pub(super) struct Realm<'p>(pub &'p Path);

impl Realm<'_> {
    pub fn init(&self) -> Result<String, String> {
        std::fs::create_dir_all(self.0).map_err(named(self.0))?;
        let (operator, accounts) =
            (KeyPair::new_operator(), ["SYS", "APP"].map(|name| (name, KeyPair::new_account())));
        self.create("operator.nk", &seed(&operator))?;
        let mut preload = String::new();
        for (name, key) in &accounts {
            self.create(&format!("{name}.nk"), &seed(key))?;
            let mut limits: Value = ["subs", "data", "payload", "imports", "exports", "conn", "leaf"]
                .into_iter()
                .map(|limit| (limit, -1))
                .collect();
            limits["wildcards"] = json!(true);
            let claims = json!({ "sub": key.public_key(), "name": name, "nats": { "limits": limits } });
            preload += &format!(
                "  # {name}\n  {}: {}\n",
                key.public_key(),
                token::encode("account", claims, &operator, unix_nanos())
            );
        }
        self.create(ACCOUNTS, &format!("resolver_preload {{\n{preload}}}\n"))?;
        let nats = json!({ "system_account": accounts[0].1.public_key() });
        let jwt = token::encode(
            "operator",
            json!({ "sub": operator.public_key(), "nats": nats }),
            &operator,
            unix_nanos(),
        );
        self.create("access.conf", &format!("operator: {jwt}\nresolver: MEMORY\ninclude {ACCOUNTS}\n"))?;
        self.user("SYS", "sys", json!({}), None)?;
        let folder = self.0.display();
        Ok(format!(
            "ringbolt-server keys user {folder} NAME\nringbolt-server --access-file {folder}/access.conf\n"
        ))
    }

    /// Writes its `.creds`, and says where.
    pub fn user(
        &self,
        account: &str,
        name: &str,
        mut terms: Value,
        life: Option<Duration>,
    ) -> Result<String, String> {
        let (key, now, file) = (KeyPair::new_user(), unix_nanos(), creds(name)?);
        ["subs", "data", "payload"].into_iter().for_each(|limit| terms[limit] = json!(-1));
        let expiry = life.map(|life| life.as_secs().saturating_add(now.div_ceil(SECOND)));
        let mut claims = json!({ "sub": key.public_key(), "name": name, "exp": expiry, "nats": terms });
        omit_empty(&mut claims);
        let jwt = token::encode("user", claims, &self.key(account)?, now);
        Token::<User>::decode(&jwt)?.nats.user_limits.permissions()?;
        let block =
            |title: &str, text: &str| format!("-----BEGIN {title}-----\n{text}\n------END {title}------\n\n");
        self.create(&file, &(block("NATS USER JWT", &jwt) + &block("USER NKEY SEED", &seed(&key))))?;
        Ok(format!("{}\n", self.0.join(file).display()))
    }

    pub fn revoke(&self, name: &str) -> Result<String, String> {
        let user = Token::<User>::decode(token::in_file(&self.read(&creds(name)?)?))?;
        // Another revocation meanwhile would be lost.
        let _alone = std::fs::File::open(self.0)
            .and_then(|folder| folder.lock().map(|()| folder))
            .map_err(named(self.0))?;
        let (accounts, now, path) = (self.read(ACCOUNTS)?, unix_nanos(), self.0.join(ACCOUNTS));
        let before = token::in_file(
            accounts.split_once(&user.iss).ok_or("the user's account is not in accounts.conf")?.1,
        );
        let mut claims = token::verified(before)?;
        claims["nats"]["revocations"][&user.sub] = json!(user.iat.max((now / SECOND) as i64));
        let jwt = token::encode("account", claims, &self.key("operator")?, now);
        replace(&path, &accounts.replace(before, &jwt)).map_err(named(&path))?;
        Ok(format!("{} is revoked in {}: reload the server\n", user.sub, path.display()))
    }

    fn key(&self, name: &str) -> Result<KeyPair, String> {
        KeyPair::from_seed(self.read(&format!("{name}.nk"))?.trim())
            .map_err(|_| format!("{name}.nk does not contain a valid nkey seed"))
    }

    fn read(&self, name: &str) -> Result<Zeroizing<String>, String> {
        let path = self.0.join(name);
        crate::config::text::read(&path).map(Zeroizing::new).map_err(named(&path))
    }

    fn create(&self, name: &str, text: &str) -> Result<(), String> {
        let path = self.0.join(name);
        create(&path, text).map_err(named(&path))
    }
}

fn creds(name: &str) -> Result<String, &'static str> {
    (!name.is_empty() && !name.contains('/'))
        .then(|| format!("{name}.creds"))
        .ok_or("a user name must not be empty or contain a slash")
}

fn seed(key: &KeyPair) -> Zeroizing<String> {
    key.seed().expect("it has one").into()
}
