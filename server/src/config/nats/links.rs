//! `cluster { … }`, `gateway { … }` and `leafnodes { … }`.

use super::context::{Context, asks_for_nothing, join, origin};
use super::language::{Entry, Surroundings, Value};
use super::{authorization, tls};
use crate::config::Section;
use crate::config::read_links::WEBSOCKET_COMPRESSION;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringbolt_protocol::nats::link::CompressionMode;
use ringbolt_shard::auth::Rule;

/// How a value becomes the text of a setting.
#[derive(Clone, Copy)]
enum Form {
    Text,
    Switch,
    Count,
    Time,
    List,
    Urls,
}

/// The names of an option, separated by spaces, and the setting that it sets.
type Options = [(&'static str, &'static str, Form)];

const CLUSTER: &Options = &[
    ("name", "cluster_name", Form::Text),
    ("routes", "cluster_routes", Form::Urls),
    ("advertise cluster_advertise", "cluster_advertise", Form::Text),
    ("no_advertise", "cluster_no_advertise", Form::Switch),
    ("connect_retries", "cluster_connect_retries", Form::Count),
    ("connect_backoff", "cluster_connect_backoff", Form::Switch),
    ("pool_size", "cluster_pool_size", Form::Count),
    ("accounts", "cluster_accounts", Form::List),
    ("ping_interval", "cluster_ping_interval", Form::Time),
    ("ping_max", "cluster_ping_outstanding_max", Form::Count),
    ("write_deadline", "cluster_send_stall_time_max", Form::Time),
];
const ROUTE_LOGIN: &Options = &[
    ("user username", "cluster_user", Form::Text),
    ("pass password", "cluster_password", Form::Text),
    ("timeout", "cluster_hello_timeout", Form::Time),
];
const ROUTE_TLS: &Options = &[
    ("insecure", "cluster_tls_insecure", Form::Switch),
    ("verify_cert_and_check_known_urls", "cluster_tls_known_urls", Form::Switch),
];
const GATEWAY: &Options = &[
    ("advertise", "gateway_advertise", Form::Text),
    ("connect_retries", "gateway_connect_retries", Form::Count),
    ("connect_backoff", "gateway_connect_backoff", Form::Switch),
    ("reject_unknown reject_unknown_cluster", "gateway_reject_unknown", Form::Switch),
    ("write_deadline", "gateway_send_stall_time_max", Form::Time),
];
const GATEWAY_LOGIN: &Options = &[
    ("user username", "gateway_user", Form::Text),
    ("pass password", "gateway_password", Form::Text),
    ("timeout", "gateway_hello_timeout", Form::Time),
];
const GATEWAY_TLS: &Options = &[
    ("insecure", "gateway_tls_insecure", Form::Switch),
    ("verify_cert_and_check_known_urls", "gateway_tls_known_urls", Form::Switch),
];
const REMOTE_GATEWAY: &Options =
    &[("name", "gateway_remote_name", Form::Text), ("url urls", "gateway_remote_urls", Form::Urls)];
const REMOTE_GATEWAY_TLS: &Options = &[("insecure", "gateway_remote_tls_insecure", Form::Switch)];
const LEAF_LISTENER: &Options = &[
    ("advertise leafnode_advertise", "leaf_advertise", Form::Text),
    ("no_advertise", "leaf_no_advertise", Form::Switch),
    ("min_version minimum_version", "leaf_min_version", Form::Text),
    ("isolate isolate_leafnode_interest", "leaf_isolate", Form::Switch),
    ("write_deadline", "leaf_send_stall_time_max", Form::Time),
];
const LEAF_USER: &Options = &[
    ("user username", "leaf_user", Form::Text),
    ("pass password", "leaf_password", Form::Text),
    ("nkey", "leaf_nkey", Form::Text),
    ("account", "leaf_account", Form::Text),
    ("proxy_required", "leaf_proxy_required", Form::Switch),
];
/// Options of the `leafnodes` block that each remote inherits.
const ALL_REMOTES: &Options = &[
    ("reconnect reconnect_delay reconnect_interval", "leaf_remote_reconnect", Form::Time),
    ("dial_timeout", "leaf_remote_dial_timeout", Form::Time),
];
const REMOTE: &Options = &[
    ("url urls", "leaf_remote_urls", Form::Urls),
    ("account local", "leaf_remote_account", Form::Text),
    ("nkey seed", "leaf_remote_seed", Form::Text),
    ("hub", "leaf_remote_hub", Form::Switch),
    ("deny_imports deny_import", "leaf_remote_deny_imports", Form::List),
    ("deny_exports deny_export", "leaf_remote_deny_exports", Form::List),
    ("no_randomize dont_randomize", "leaf_remote_no_randomize", Form::Switch),
    ("ignore_discovered_servers", "leaf_remote_ignore_discovered", Form::Switch),
    ("isolate isolate_leafnode_interest", "leaf_remote_isolate", Form::Switch),
    ("request_isolation", "leaf_remote_request_isolation", Form::Switch),
    ("ws_no_masking websocket_no_masking", "leaf_remote_no_masking", Form::Switch),
    ("first_info_timeout", "leaf_remote_hello_timeout", Form::Time),
    ("dial_timeout", "leaf_remote_dial_timeout", Form::Time),
    ("disabled", "leaf_remote_disabled", Form::Switch),
];
const REMOTE_TLS: &Options = &[("insecure", "leaf_remote_tls_insecure", Form::Switch)];

/// The settings of a mode and of its thresholds, and the mode that `on` selects.
type CompressionKeys = [&'static str; 3];

const CLUSTER_COMPRESSION: CompressionKeys =
    ["cluster_compression", "cluster_compression_thresholds", "s2_fast"];
const LEAF_COMPRESSION: CompressionKeys = ["leaf_compression", "leaf_compression_thresholds", "s2_auto"];
const REMOTE_COMPRESSION: CompressionKeys =
    ["leaf_remote_compression", "leaf_remote_compression_thresholds", "s2_auto"];

pub(super) fn cluster(section: &Entry, context: &mut Context<'_>) {
    let mut permissions = None;
    for entry in listener(section, ["cluster", "cluster_send_stall_time_max"], context) {
        match entry.key.to_ascii_lowercase().as_str() {
            "authorization" => {
                for entry in context.block(&entry.node) {
                    match entry.key.to_ascii_lowercase().as_str() {
                        "permissions" | "default_permissions" => permissions = permissions.or(Some(entry)),
                        "users" | "token" | "auth_callout" => {
                            context.refuse(&entry.node, "is not allowed for routes: set user and password");
                        }
                        _ => option(ROUTE_LOGIN, entry, context),
                    }
                }
            }
            "permissions" => permissions = Some(entry),
            "compression" => compression(CLUSTER_COMPRESSION, entry, context),
            "tls" => {
                let settings = tls::apart(&without(ROUTE_TLS, entry, context), context);
                context.sections.push((Section::ClusterTls, settings));
            }
            _ => option(CLUSTER, entry, context),
        }
    }
    if let Some(entry) = permissions {
        route_permissions(entry, context);
    }
}

/// Call this after [`cluster`], whose name must be the same.
pub(super) fn gateway(section: &Entry, context: &mut Context<'_>) {
    let entries = listener(section, ["gateway", "gateway_send_stall_time_max"], context);
    for &entry in &entries {
        match entry.key.to_ascii_lowercase().as_str() {
            "name" => gateway_name(entry, context),
            "authorization" => {
                for entry in context.block(&entry.node) {
                    match entry.key.to_ascii_lowercase().as_str() {
                        "users" | "token" | "auth_callout" | "permissions" | "default_permissions" => {
                            context.refuse(&entry.node, "is not allowed for gateways: set user and password");
                        }
                        _ => option(GATEWAY_LOGIN, entry, context),
                    }
                }
            }
            "tls" => {
                let settings = tls::apart(&without(GATEWAY_TLS, entry, context), context);
                context.sections.push((Section::GatewayTls, settings));
            }
            "gateways" => sections(Section::GatewayRemote, entry, context, |entries, context| {
                entries.iter().for_each(|entry| remote_gateway(entry, context));
            }),
            _ => option(GATEWAY, entry, context),
        }
    }
    if entries.iter().any(|entry| entry.key.eq_ignore_ascii_case("name")) && !context.says("gateway") {
        context.refuse(&section.node, "has no port: set one, or -1 for any free port");
    }
}

fn gateway_name(entry: &Entry, context: &mut Context<'_>) {
    let Some(name) = context.text(&entry.node).filter(|name| !name.is_empty()) else { return };
    let of_cluster =
        context.settings.iter().rfind(|(key, ..)| *key == "cluster_name").map(|(_, name, _)| name);
    if of_cluster.is_some_and(|other| !other.is_empty() && *other != name) {
        return context.refuse(&entry.node, "of the gateway differs from that of the cluster: use one name");
    }
    context.set("cluster_name", name, entry);
}

fn remote_gateway(entry: &Entry, context: &mut Context<'_>) {
    if entry.key.eq_ignore_ascii_case("tls") {
        context.set("gateway_remote_tls", "yes".to_owned(), entry);
        tls::of_remote(&without(REMOTE_GATEWAY_TLS, entry, context), context);
    } else {
        option(REMOTE_GATEWAY, entry, context);
    }
}

pub(super) fn leaf_nodes(section: &Entry, surroundings: &dyn Surroundings, context: &mut Context<'_>) {
    let (inherited, own): (Vec<&Entry>, Vec<&Entry>) =
        listener(section, ["leaf", "leaf_send_stall_time_max"], context)
            .into_iter()
            .partition(|entry| find(ALL_REMOTES, entry).is_some());
    for entry in own {
        match entry.key.to_ascii_lowercase().as_str() {
            "authorization" => {
                for entry in context.block(&entry.node) {
                    match entry.key.to_ascii_lowercase().as_str() {
                        "timeout" => set("leaf_hello_timeout", Form::Time, entry, context),
                        "users" => sections(Section::LeafUser, entry, context, |entries, context| {
                            entries.iter().for_each(|entry| option(LEAF_USER, entry, context));
                        }),
                        _ => option(LEAF_USER, entry, context),
                    }
                }
            }
            "tls" => {
                let settings = tls::apart(entry, context);
                context.sections.push((Section::LeafTls, settings));
            }
            "compression" => compression(LEAF_COMPRESSION, entry, context),
            "remotes" => sections(Section::LeafRemote, entry, context, |entries, context| {
                inherited.iter().for_each(|entry| option(ALL_REMOTES, entry, context));
                entries.iter().for_each(|entry| remote(entry, surroundings, context));
            }),
            _ => option(LEAF_LISTENER, entry, context),
        }
    }
}

/// `default_js_domain { ACCOUNT: DOMAIN }`
pub(super) fn default_domains(section: &Entry, context: &mut Context<'_>) {
    let pairs: Vec<String> = context
        .block(&section.node)
        .iter()
        .filter_map(|entry| Some(format!("{}={}", entry.key, context.text(&entry.node)?)))
        .collect();
    set_list("leaf_default_domains", &pairs, section, context);
}

/// Reads the options that all three blocks share, and returns the others.
fn listener<'e>(
    section: &'e Entry,
    [address, stall]: [&'static str; 2],
    context: &mut Context<'_>,
) -> Vec<&'e Entry> {
    let is_off = !matches!(section.node.value, Value::Block(_)) && asks_for_nothing(section);
    if is_off || context.is_let_be(&section.key) {
        return Vec::new();
    }
    let (mut host, mut port, mut others) = (None, None, Vec::new());
    for entry in context.block(&section.node) {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "listen" => context.address(node, &mut host, &mut port),
            "host" | "net" => host = context.text(node),
            "port" => port = Some(context.number(node)),
            "write_timeout" => match context.text(node).as_deref() {
                None | Some("default" | "close") => {}
                // This overrides `write_deadline`, in whichever order they appear.
                Some("retry") => context.own_settings.insert(0, (stall, "24h".to_owned(), origin(entry))),
                Some(_) => context.refuse(node, "takes default, close or retry"),
            },
            _ => others.push(entry),
        }
    }
    if let Some(port) = port.filter(|&port| port != 0) {
        context.set(address, join(&host.unwrap_or_default(), port), section);
    }
    others
}

fn route_permissions(entry: &Entry, context: &mut Context<'_>) {
    let permissions = authorization::permissions(&entry.node, context);
    if permissions.responses.is_some() {
        context.refuse(&entry.node, "of routes cannot have allow_responses");
    }
    let text =
        |rule: Rule| rule.group.map_or(rule.pattern.clone(), |group| format!("{} {group}", rule.pattern));
    for (rules, allow, deny) in [
        (permissions.publish, "cluster_import_allow", "cluster_import_deny"),
        (permissions.subscribe, "cluster_export_allow", "cluster_export_deny"),
    ] {
        let allows_nothing = rules.allow.as_ref().is_some_and(Vec::is_empty);
        let denied = rules.deny.into_iter().map(text).chain(allows_nothing.then(|| ">".to_owned()));
        set_list(deny, &denied.collect::<Vec<_>>(), entry, context);
        set_list(allow, &rules.allow.into_iter().flatten().map(text).collect::<Vec<_>>(), entry, context);
    }
}

/// `proxies { trusted: [{ key: KEY }] }`
pub(super) fn trusted_proxies(section: &Entry, context: &mut Context<'_>) {
    if asks_for_nothing(section) || context.is_let_be(&section.key) {
        return;
    }
    let mut keys = Vec::new();
    for list in context.block(&section.node) {
        let (Value::List(nodes), true) = (&list.node.value, list.key.eq_ignore_ascii_case("trusted")) else {
            return context.refuse(&section.node, "takes trusted: [{ key: … }]");
        };
        for node in nodes {
            for entry in context.block(node) {
                match entry.key.to_ascii_lowercase().as_str() {
                    "key" | "public_key" => keys.extend(context.text(&entry.node)),
                    _ => context.unknown(entry),
                }
            }
        }
    }
    set_list("leaf_proxy_keys", &keys, section, context);
}

/// A boolean, or `{ leader_migrate_delay: TIME }`.
fn migrate(entry: &Entry, context: &mut Context<'_>) {
    const KEY: &str = "leaf_remote_migrate_delay";
    let entries = match &entry.node.value {
        Value::Block(entries) => &entries[..],
        _ if context.flag(&entry.node) => &[],
        _ => return,
    };
    context.set(KEY, "1ms".to_owned(), entry);
    entries.iter().for_each(|entry| option(&[("leader_migrate_delay", KEY, Form::Time)], entry, context));
}

fn remote(entry: &Entry, surroundings: &dyn Surroundings, context: &mut Context<'_>) {
    match entry.key.to_ascii_lowercase().as_str() {
        "creds" | "credentials" => {
            let path = expand(&context.text(&entry.node).unwrap_or_default(), surroundings);
            context.set("leaf_remote_credentials_file", path, entry);
        }
        "tls" => {
            context.set("leaf_remote_tls", "yes".to_owned(), entry);
            tls::of_remote(&without(REMOTE_TLS, entry, context), context);
        }
        "compression" => compression(REMOTE_COMPRESSION, entry, context),
        "ws_compress" | "ws_compression" | "websocket_compress" | "websocket_compression" => {
            if context.flag(&entry.node) {
                context.link_warnings.push(format!("{}: {WEBSOCKET_COMPRESSION}", entry.place));
            }
        }
        "jetstream_cluster_migrate" | "js_cluster_migrate" => migrate(entry, context),
        "proxy" => proxy(entry, context),
        _ => option(REMOTE, entry, context),
    }
}

/// Expands a leading `~` and path components such as `$HOME` or `${HOME}`.
fn expand(path: &str, surroundings: &dyn Surroundings) -> String {
    let component = |(index, part): (usize, &str)| {
        let name = if (index, part) == (0, "~") { Some("HOME") } else { part.strip_prefix('$') };
        name.and_then(|name| surroundings.variable(name.trim_matches(['{', '}'])))
            .unwrap_or_else(|| part.to_owned())
    };
    path.split('/').enumerate().map(component).collect::<Vec<_>>().join("/")
}

fn proxy(section: &Entry, context: &mut Context<'_>) {
    let [mut url, mut user, mut password] = [const { None }; 3];
    for entry in context.block(&section.node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "url" => url = context.text(&entry.node),
            "username" => user = context.text(&entry.node),
            "password" => password = context.text(&entry.node),
            "timeout" => set("leaf_remote_dial_timeout", Form::Time, entry, context),
            _ => context.unknown(entry),
        }
    }
    let encode =
        |text: Option<String>| utf8_percent_encode(&text.unwrap_or_default(), NON_ALPHANUMERIC).to_string();
    let login =
        if user.is_some() { format!("://{}:{}@", encode(user), encode(password)) } else { "://".to_owned() };
    context.set("leaf_remote_proxy", url.unwrap_or_default().replacen("://", &login, 1), section);
}

/// A mode, a boolean, or `{ mode: MODE, rtt_thresholds: [TIME] }`.
fn compression(keys @ [key, thresholds, on]: CompressionKeys, entry: &Entry, context: &mut Context<'_>) {
    let text = match &entry.node.value {
        Value::Block(entries) => {
            for entry in entries {
                match (entry.key.to_ascii_lowercase().as_str(), &entry.node.value) {
                    ("mode", _) => compression(keys, entry, context),
                    ("rtt_thresholds" | "thresholds" | "rtts" | "rtt", Value::List(nodes)) => {
                        let times: Vec<String> =
                            nodes.iter().map(|node| format!("{}ns", context.seconds(node))).collect();
                        if !times.is_empty() {
                            set_list(thresholds, &times, entry, context);
                        }
                    }
                    ("rtt_thresholds" | "thresholds" | "rtts" | "rtt", _) => {
                        context.refuse(&entry.node, "takes a list of times: [10ms, 50ms, 100ms]");
                    }
                    _ => context.unknown(entry),
                }
            }
            return;
        }
        Value::Text(mode) => mode.to_ascii_lowercase(),
        _ => context.flag(&entry.node).to_string(),
    };
    let mode = match text.as_str() {
        "on" | "enabled" | "true" => on,
        "disabled" | "false" | "not supported" => "off",
        other => other,
    };
    match CompressionMode::NAMES
        .iter()
        .find(|(name, _)| [*name, name.trim_start_matches("s2_")].contains(&mode))
    {
        Some((name, _)) => context.set(key, (*name).to_owned(), entry),
        None => context.refuse(&entry.node, "takes off, accept, s2_auto, s2_fast, s2_better or s2_best"),
    }
}

/// Makes a section of each block in a list.
fn sections(
    kind: Section,
    list: &Entry,
    context: &mut Context<'_>,
    read: impl Fn(&[Entry], &mut Context<'_>),
) {
    let Value::List(nodes) = &list.node.value else {
        return context.refuse(&list.node, "takes a list of blocks: [{ … }]");
    };
    for node in nodes {
        let outer = std::mem::take(&mut context.settings);
        read(context.block(node), context);
        let own = std::mem::replace(&mut context.settings, outer);
        context.sections.push((kind, own));
    }
}

/// Applies these options of a block, and returns the block without them.
fn without(options: &Options, block: &Entry, context: &mut Context<'_>) -> Entry {
    let mut rest = block.clone();
    if let Value::Block(entries) = &mut rest.node.value {
        entries
            .extract_if(.., |entry| find(options, entry).is_some())
            .for_each(|entry| option(options, &entry, context));
    }
    rest
}

fn find(options: &Options, entry: &Entry) -> Option<(&'static str, Form)> {
    let is_named = |names: &str| names.split(' ').any(|name| name.eq_ignore_ascii_case(&entry.key));
    options.iter().find(|(names, ..)| is_named(names)).map(|&(_, key, form)| (key, form))
}

fn option(options: &Options, entry: &Entry, context: &mut Context<'_>) {
    match find(options, entry) {
        Some((key, form)) => set(key, form, entry, context),
        None => context.unknown(entry),
    }
}

/// A count or a time of 0 selects the default.
fn set(key: &'static str, form: Form, entry: &Entry, context: &mut Context<'_>) {
    let node = &entry.node;
    let text = match form {
        Form::Text => return context.text_to(key, entry),
        Form::List => return set_list(key, &context.texts(node), entry, context),
        Form::Switch => Some(context.flag(node).to_string()),
        Form::Count => {
            Some(context.number(node)).filter(|&count| count != 0).map(|count| count.max(0).to_string())
        }
        Form::Time => {
            Some(context.seconds(node)).filter(|&nanos| nanos > 0).map(|nanos| format!("{nanos}ns"))
        }
        Form::Urls => {
            // A remote may have both `url` and `urls`.
            let earlier =
                context.settings.iter().rfind(|(other, ..)| *other == key).map(|(_, urls, _)| urls.clone());
            let own = context.texts(node).into_iter().map(|url| url.replace(',', "%2C"));
            Some(earlier.into_iter().chain(own).collect::<Vec<_>>().join(","))
        }
    };
    text.into_iter().for_each(|text| context.set(key, text, entry));
}

fn set_list(key: &'static str, texts: &[String], entry: &Entry, context: &mut Context<'_>) {
    if texts.iter().any(|text| text.contains(',')) {
        context.refuse(&entry.node, "has an entry with a comma: write a list, like [\"a\", \"b\"]");
    }
    context.set(key, texts.join(","), entry);
}
