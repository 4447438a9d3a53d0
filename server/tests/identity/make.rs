//! Random accounts and users: most are in order, and each rule is broken now and then.

use super::mint::{Creds, ISSUED, jwt, now, with};
use nkeys::KeyPair;
use ringbolt_shard::internal::random::Random;
use serde_json::{Value, json};

pub const SUBJECTS: &[&str] =
    &["a", "a.b", "a.ann", "b.b", "b.red", "b.red.c", "s.1", "s.2", "ask.1", "own.1"];
pub const PATTERNS: &[&str] =
    &[">", ">", "a", "a.*", "a.b", "b.>", "*.b", "*.*", "s.*", "ask.*", "in.>", "b.red"];
const TEMPLATES: &[&str] = &[
    "a.{{name()}}",
    "b.{{tag(team)}}",
    "b.{{tag(team)}}.>",
    "{{account-name()}}.>",
    "{{account-tag(zone)}}.{{tag(team)}}",
    "a.{{subject()}}",
    "b.{{tag(none)}}",
    "a.{{Name()}}",
    "b.r{{account-tag(end)}}",
];

pub struct Dice(pub Random);

impl Dice {
    pub fn one_in(&mut self, count: u32) -> bool {
        self.0.below(count) == 0
    }

    pub fn below(&mut self, count: usize) -> usize {
        self.0.below(count as u32) as usize
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// Once in so many times, one of these is said too.
    fn now_and_then(&mut self, count: u32, said: &mut Value, name: &str, values: &Value) {
        if self.one_in(count) {
            said[name] = self.pick(values.as_array().expect("a list"));
        }
    }

    fn rules(&mut self, has_groups: bool, has_templates: bool) -> Value {
        let mut rules = json!({});
        for name in ["allow", "deny"] {
            let count = self.below(4);
            let rule = |_| match self.below(6) {
                0 if has_groups => format!("{} {}", self.pick(PATTERNS), self.pick(&["q", "*", "r"])),
                1 | 2 if has_templates => self.pick(TEMPLATES).to_owned(),
                _ => self.pick(&PATTERNS[usize::from(name == "deny") * 2..]).to_owned(),
            };
            // How many tokens the reply subject of a service has is each server's own.
            let list: Vec<String> = (0..count)
                .map(rule)
                .map(|rule| if has_groups { rule } else { rule.replace("*.*", "*.red") })
                // Under the allow rule `*.*`, nats-server delivers `b.red.c` to a subscription to `b.>`.
                .map(|rule| if name == "allow" { rule.replace("*.*", "*.>") } else { rule })
                .collect();
            if count > 0 && !self.one_in(3) {
                rules[name] = json!(list);
            }
        }
        rules
    }

    fn permissions(&mut self, has_templates: bool) -> Value {
        if self.one_in(3) {
            return json!({});
        }
        let has_groups = !has_templates || self.one_in(3);
        let mut said =
            json!({ "pub": self.rules(false, has_templates), "sub": self.rules(has_groups, !has_groups) });
        self.now_and_then(6, &mut said, "resp", &json!([{}, { "max": 2 }, { "max": -1, "ttl": -1 }]));
        said
    }

    fn terms(&mut self, has_templates: bool) -> Value {
        let mut said = self.permissions(has_templates);
        self.now_and_then(10, &mut said, "subs", &json!([1, 2]));
        self.now_and_then(12, &mut said, "payload", &json!([0, 4, 1i64 << 40]));
        self.now_and_then(12, &mut said, "data", &json!([1]));
        self.now_and_then(6, &mut said, "bearer_token", &json!([true]));
        let sources = json!([["127.0.0.0/8"], ["10.0.0.0/8"], "10.0.0.0/8,127.0.0.1/32", ["127.0.0.1"]]);
        self.now_and_then(12, &mut said, "src", &sources);
        let ways = json!([["STANDARD"], ["WEBSOCKET"], ["standard", "PIGEON"], ["PIGEON"]]);
        self.now_and_then(12, &mut said, "allowed_connection_types", &ways);
        if self.one_in(10) {
            let (zone, offset) = self.pick(&[("UTC", 0), ("Asia/Tokyo", 9), ("Pacific/Honolulu", 14)]);
            let mut time =
                || format!("{:02}:30:00", (now() / 3600 + offset + 2 + self.below(21) as i64) % 24);
            (said["times"], said["times_location"]) =
                (json!([{ "start": time(), "end": time() }]), json!(zone));
        }
        said
    }

    fn clocks(&mut self, count: u32, said: &mut Value) {
        self.now_and_then(count, said, "exp", &json!([now() - 100, now() + 1000]));
        self.now_and_then(count, said, "nbf", &json!([now() - 100, now() + 1000]));
    }

    fn revocations(&mut self, keys: &[String]) -> Value {
        let key = if self.one_in(4) { "*".to_owned() } else { self.pick(keys) };
        json!({ key: self.pick(&[ISSUED - 1, ISSUED, ISSUED + 1]) })
    }
}

/// The keys of an account: its own, a plain signing key, and one with a scope.
pub struct Tenant {
    pub keys: [KeyPair; 3],
    pub users: Vec<Creds>,
    pub said: Value,
}

impl Tenant {
    pub fn new(dice: &mut Dice) -> Tenant {
        let said = json!({ "name": "b", "tags": ["zone:a", "zone:b", "end:ed"] });
        let mut tenant = Tenant { keys: [(); 3].map(|()| KeyPair::new_account()), users: Vec::new(), said };
        tenant.users = (0..3).map(|_| tenant.user(dice)).collect();
        tenant.change(dice, 1);
        dice.clocks(30, &mut tenant.said);
        tenant
    }

    pub fn key(&self) -> String {
        self.keys[0].public_key()
    }

    fn user(&self, dice: &mut Dice) -> Creds {
        let signer = dice.below(3);
        let mut said = if signer == 2 && !dice.one_in(12) {
            json!({ "subs": 0, "data": 0, "payload": 0 })
        } else {
            dice.terms(false)
        };
        said["name"] = json!(dice.pick(&["ann", "b", "red.c"]));
        dice.now_and_then(1, &mut said, "tags", &json!([[], ["team:red"], ["team:red", "team:b"]]));
        dice.clocks(16, &mut said);
        if (signer > 0) != dice.one_in(20) {
            said["issuer_account"] = json!(self.key());
        }
        let signer = if dice.one_in(30) { &KeyPair::new_account() } else { &self.keys[signer] };
        let creds = Creds::new(signer, &said);
        if dice.one_in(16) { Creds { key: KeyPair::new_user(), ..creds } } else { creds }
    }

    /// Says each part about users anew, once in so many times.
    pub fn change(&mut self, dice: &mut Dice, count: u32) {
        let template = with(json!({ "subs": -1, "data": -1, "payload": -1 }), &dice.terms(true));
        let scope = json!({ "kind": "user_scope", "key": self.keys[2].public_key(), "template": template });
        let signers: Vec<Value> =
            [json!(self.keys[1].public_key()), scope].into_iter().filter(|_| !dice.one_in(12)).collect();
        let users: Vec<String> = self.users.iter().map(|user| user.key.public_key()).collect();
        let revocations = if count > 1 || dice.one_in(4) { dice.revocations(&users) } else { json!({}) };
        let mut limits = json!({});
        dice.now_and_then(6, &mut limits, "conn", &json!([0, 1, 2]));
        dice.now_and_then(12, &mut limits, "subs", &json!([1, 2]));
        dice.now_and_then(12, &mut limits, "payload", &json!([4]));
        dice.now_and_then(6, &mut limits, "disallow_bearer", &json!([true]));
        if self.said["signing_keys"].to_string().contains("bearer") || count > 1 && !limits["conn"].is_null()
        {
            // nats-server keeps those whom a scope has made bearers; and an update has one reason.
            limits["disallow_bearer"] = json!(false);
        }
        let parts = [
            ("signing_keys", json!(signers)),
            ("revocations", revocations),
            ("limits", limits),
            ("default_permissions", dice.permissions(false)),
        ];
        // Which of two reasons a client is told is left open.
        let only = (count > 1).then(|| dice.below(count as usize));
        for (_, (name, value)) in
            parts.into_iter().enumerate().filter(|(place, _)| only.is_none_or(|only| only == *place))
        {
            self.said[name] = value;
        }
    }

    pub fn export(&mut self, importer: &str, dice: &mut Dice) {
        let export = |(kind, subject)| {
            let mut export = json!({ "type": kind, "subject": subject, "token_req": dice.one_in(2) });
            if dice.one_in(4) {
                export["revocations"] = dice.revocations(&[importer.to_owned()]);
            }
            dice.now_and_then(16, &mut export, "account_token_position", &json!([2]));
            (!dice.one_in(8)).then_some(export)
        };
        self.said["exports"] =
            [("stream", "s.*"), ("service", "ask.*")].into_iter().filter_map(export).collect();
    }

    pub fn import(&mut self, exporter: &Tenant, dice: &mut Dice) {
        let streams = [
            json!({ "subject": "s.*" }),
            json!({ "subject": "s.1", "to": "in" }),
            json!({ "subject": "s.*", "local_subject": "in.$1" }),
            json!({ "subject": "a.*" }),
        ];
        let services = [
            json!({ "subject": "ask.*" }),
            json!({ "subject": "ask.*", "local_subject": "own.*" }),
            json!({ "subject": "own.1", "to": "ask.1" }),
        ];
        let import = |(kind, subject, forms): (&str, &str, &[Value])| {
            let mut import = with(json!({ "type": kind, "account": exporter.key() }), &dice.pick(forms));
            let mut said = json!({ "kind": kind, "subject": subject, "issuer_account": exporter.key() });
            dice.clocks(12, &mut said);
            dice.now_and_then(60, &mut said, "kind", &json!(["stream", "service"]));
            let signer = if dice.one_in(12) { &self.keys[1] } else { &exporter.keys[dice.below(2)] };
            let importer = if dice.one_in(60) { exporter.key() } else { self.key() };
            if !dice.one_in(4) && (import["subject"] != "a.*" || dice.one_in(10)) {
                import["token"] = json!(jwt("activation", &importer, signer, &said));
            }
            import
        };
        self.said["imports"] = [("stream", "s.*", &streams[..]), ("service", "ask.*", &services)]
            .into_iter()
            .map(import)
            .collect();
    }
}
