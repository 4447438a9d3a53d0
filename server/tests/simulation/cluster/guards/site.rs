//! Two ends with one kind of hop between them. The far end has the streams.

use crate::simulation::cluster::world::{
    MILLISECOND, SECOND, World, accounts, denying, hub, member, publish, url, with_gateways,
};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT, Socket};
use ringbolt_shard::auth::{
    Access, AccountLink, Credential, LinkKind, Mapping, Permissions, Rule, Rules, Secret, User,
};
use ringbolt_shard::cluster::{LeafRemote, LinkSettings, Url};
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// Each account has an unrestricted user of its name.
const ACCOUNTS: [&str; 3] = ["A", "B", "C"];
pub const A: u16 = 1;
pub const B: u16 = 2;

pub const FAR: Host = 0;
const NODES: [Host; 3] = [0, 1, 2];
const NEAR: Host = 3;
pub const MIDDLE: Host = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hop {
    Shard,
    Route,
    Leaf,
    Gateway,
    /// A leaf link and then a gateway.
    LeafAndGateway,
}

impl Hop {
    pub const ALL: [Hop; 5] = [Hop::Shard, Hop::Route, Hop::Leaf, Hop::Gateway, Hop::LeafAndGateway];
}

pub struct Site {
    world: World,
    pub hop: Hop,
    pub near: Host,
    /// What each server was started with.
    configs: BTreeMap<Host, (Access, LinkSettings)>,
}

pub fn rules(patterns: &[&str]) -> Vec<Rule> {
    patterns.iter().map(|text| Rule::parse(text).expect("a rule")).collect()
}

pub fn add_user(world: &mut World, name: &str, account: u16, permissions: Permissions) {
    let user = User::new(name, Credential::Password(Secret::new("p")), account);
    world.access.add_user(User { permissions: Some(permissions), ..user });
}

pub fn add_import(world: &mut World, kind: LinkKind, from: (u16, &str), to: (u16, &str)) {
    world.access.links.push(AccountLink {
        kind,
        from: from.0,
        pattern: from.1.into(),
        to: to.0,
        mapping: Mapping::To(to.1.into()),
        allows_trace: false,
    });
}

/// Lets the JetStream API cross leaf links.
fn without_domains(settings: LinkSettings) -> LinkSettings {
    let default_domains = ACCOUNTS.map(|name| (name.to_owned(), String::new())).into();
    LinkSettings { default_domains, ..settings }
}

/// The users of its leaf links may not publish below `inbox.site`.
fn hub_of_accounts(host: Host) -> LinkSettings {
    let mut settings = without_domains(hub(host));
    let access = &mut settings.leaf_listener.as_mut().expect("a hub").access;
    for name in ACCOUNTS {
        let account = access.add_account(name).expect("a free number");
        let permissions = Some(Permissions { publish: denying("inbox.site.>"), ..Permissions::default() });
        access.add_user(User {
            permissions,
            ..User::new(name, Credential::Password(Secret::new("p")), account)
        });
    }
    settings
}

fn leaf_of(host: Host) -> LinkSettings {
    let remote = |name: &str| LeafRemote {
        urls: vec![Url { user: name.to_owned(), password: "p".to_owned(), ..url(host, LEAF_PORT) }],
        account: name.to_owned(),
        ..LeafRemote::default()
    };
    without_domains(LinkSettings { leaf_remotes: ACCOUNTS.map(remote).into(), ..LinkSettings::default() })
}

impl Site {
    /// A site for each hop and seed. The users `a` and `b` of the accounts `A` and `B` may not publish to
    /// inboxes or to subjects with the name `secret`, and may not delete streams.
    pub fn each(hops: &[Hop], prepare: impl Fn(&mut World)) -> impl Iterator<Item = Site> {
        let all = hops.iter().flat_map(|&hop| World::each(1).map(move |world| (hop, world)));
        all.map(move |(hop, mut world)| {
            world.access = accounts(&ACCOUNTS);
            (0..4).for_each(|account| world.access.allow_streams(account, Some(AccountLimits::NONE)));
            for (name, account) in [("a", A), ("b", B)] {
                let deny = rules(&[
                    "inbox.>",
                    "*.secret",
                    "$TASK.job.secret",
                    "$JS.API.STREAM.DELETE.*",
                    "*.*.NBIRTH.secret",
                    "$SYS.*.*.secret.state",
                ]);
                let publish = Rules { allow: None, deny };
                add_user(&mut world, name, account, Permissions { publish, ..Permissions::default() });
            }
            world.access.auth_plaintext = true;
            world.mqtt.is_enabled = true;
            world.events_per_check = 256;
            world.shards_max = if hop == Hop::Shard { 8 } else { 2 };
            world.shards_min = world.shards_max;
            prepare(&mut world);
            let near = if hop == Hop::Shard { FAR } else { NEAR };
            let mut site = Site { world, hop, near, configs: BTreeMap::new() };
            site.start_servers();
            site.log.push(format!("{hop:?}"));
            site
        })
    }

    pub fn start(&mut self, host: Host, settings: &LinkSettings) {
        self.configs.insert(host, (self.world.access.clone(), settings.clone()));
        self.world.start(host, settings);
    }

    /// Reloads every server with a changed list of users.
    pub fn change_users(&mut self, change: impl Fn(Host, &mut Vec<User>)) {
        for (&host, (access, settings)) in &mut self.configs {
            let mut users = access.users().to_vec();
            change(host, &mut users);
            let mut next = Access::default();
            for name in ACCOUNTS {
                next.add_account(name);
            }
            access.accounts().iter().for_each(|own| next.allow_streams(own.number, own.streams));
            next.links = access.links.clone();
            next.auth_plaintext = true;
            next.add_users(users);
            next.succeed(access).expect("the accounts are the same");
            *access = next;
            self.world.reload(host, access, settings);
        }
        self.run(SECOND);
    }

    pub fn remove_user(&mut self, name: &str) {
        self.change_users(|_, users| users.retain(|user| user.name != name));
    }

    pub fn change_permissions(&mut self, name: &str, permissions: &Permissions) {
        self.change_users(|_, users| {
            let user = users.iter_mut().find(|user| user.name == name).expect("the user exists");
            user.permissions = Some(permissions.clone());
        });
    }

    fn start_servers(&mut self) {
        let hop = self.hop;
        if matches!(hop, Hop::Shard | Hop::Leaf) {
            self.disks.entry(FAR).or_default();
            self.start(FAR, &if hop == Hop::Leaf { hub_of_accounts(FAR) } else { Default::default() });
            self.enable_registry(FAR, "");
        } else {
            for host in NODES {
                let mut settings = member(host, "west", &NODES);
                if hop != Hop::Route {
                    settings = with_gateways(settings, (host, "west"), &[]);
                }
                self.disks.entry(host).or_default();
                self.start(host, &settings);
            }
            self.await_nodes();
        }
        // The gateway may end at another node than the far one.
        let east = |host| with_gateways(hub_of_accounts(host), (host, "east"), &[("west", 1)]);
        match hop {
            Hop::Shard => {}
            Hop::Route => self.start(NEAR, &member(NEAR, "west", &NODES)),
            Hop::Leaf => self.start_leaf(FAR),
            Hop::Gateway => self.start(NEAR, &east(NEAR)),
            Hop::LeafAndGateway => {
                let mut settings = east(MIDDLE);
                if self.disks.contains_key(&MIDDLE) {
                    settings.routes = member(MIDDLE, "east", &[MIDDLE]).routes;
                }
                self.start(MIDDLE, &settings);
                self.start_leaf(MIDDLE);
            }
        }
        self.run(3 * SECOND);
    }

    /// Only the hub has the imports, or both servers would apply each.
    fn start_leaf(&mut self, hub: Host) {
        let imports = std::mem::take(&mut self.access.links);
        self.mqtt.domain = self.domains.get(&hub).cloned().unwrap_or_default();
        self.start(NEAR, &leaf_of(hub));
        self.access.links = imports;
    }

    pub fn near_client(&mut self, user: &str, text: &str) -> Socket {
        self.world.client(self.near, user, text)
    }

    #[track_caller]
    pub fn create_stream(&mut self, user: &str, name: &str, mut config: Value) {
        config["name"] = json!(name);
        self.call((FAR, user), &format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string());
    }

    /// A number in the state of a stream.
    #[track_caller]
    pub fn state(&mut self, user: &str, stream: &str, member: &str) -> u64 {
        self.info((FAR, user), stream)["state"][member].as_u64().expect("a number")
    }

    /// Lets a worker return each job as its result for this long.
    pub fn echo_jobs(&mut self, worker: Socket, nanos: u64) {
        let start = self.now;
        while self.now.since(start) < nanos {
            for job in self.messages(worker) {
                self.write(worker, publish(&job.reply, "Ringbolt-Ack: result", &job.body).as_bytes());
            }
            self.run(20 * MILLISECOND);
        }
    }
}

impl Deref for Site {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}
