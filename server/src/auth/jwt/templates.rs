//! Expands the permission templates of scoped signing keys, such as `orders.{{name()}}` and
//! `{{tag(team)}}.>`.

use super::claims::{Account, Subjects, User, UserLimits};
use super::token::{AuthError, Token};
use ringbolt_shard::auth::jwt_authority::Scope;
use ringbolt_shard::auth::{Permissions, Rule};
use twox_hash::XxHash3_64;

/// Limits the expansion of one list, including intermediate results, because tags multiply.
const BYTES_MAX: usize = 64 << 10;

/// An allow rule with a missing tag allows nothing. A deny rule with a missing tag rejects the user.
pub fn fill(list: &Subjects, user: &Token<User>, account: &Token<Account>) -> Result<Subjects, AuthError> {
    let (mut capacity, mut filled) = (BYTES_MAX, Subjects::default());
    let is_rule = |text: &String| Rule::parse(text).is_some();
    for template in list.allow.iter().flatten() {
        filled
            .allow
            .get_or_insert_default()
            .extend(each(template, user, account, &mut capacity)?.into_iter().filter(is_rule));
    }
    for template in &list.deny {
        let denied = each(template, user, account, &mut capacity)?;
        if denied.is_empty() {
            return Err("a deny template refers to a missing tag");
        }
        filled.deny.extend(denied);
    }
    if filled.allow.as_ref().is_some_and(Vec::is_empty) {
        filled.deny.push(">".to_owned());
    }
    Ok(filled)
}

/// The most that a signing key's template can allow any of its users to publish.
pub fn scope(template: &UserLimits) -> Scope {
    let Subjects { allow, deny } = &template.publish;
    let is_template = |text: &&String| text.contains("{{");
    // A tag may have dots, so it stands for any number of tokens.
    let widest = |text: &String| match text.split_once("{{") {
        Some((start, _)) => format!("{}>", &start[..start.rfind('.').map_or(0, |dot| dot + 1)]),
        None => text.clone(),
    };
    let publish = Subjects {
        allow: allow.as_ref().map(|rules| rules.iter().map(widest).collect()),
        deny: deny.iter().filter(|text| !is_template(text)).cloned().collect(),
    };
    let concerns_tasks = |text: &&String| is_template(text) && text.starts_with(['$', '*', '{']);
    let lists = [allow.as_deref().unwrap_or_default(), deny]
        .map(|rules| Vec::from_iter(rules.iter().filter(concerns_tasks).map(String::as_str)).join(" "));
    let has_templates = lists.iter().any(|list| !list.is_empty());
    let limits = UserLimits { publish, resp: template.resp.clone(), ..UserLimits::default() };
    Scope {
        permissions: limits.permissions().unwrap_or_else(|_| Some(Permissions::nothing())),
        templates: if has_templates {
            XxHash3_64::oneshot(lists.join("\n").as_bytes()) as u32 | 1
        } else {
            0
        },
    }
}

fn each(
    template: &str,
    user: &Token<User>,
    account: &Token<Account>,
    capacity: &mut usize,
) -> Result<Vec<String>, AuthError> {
    let (mut open, mut done) = (vec![template.to_owned()], Vec::new());
    while let Some(text) = open.pop() {
        let call = text.find("{{").and_then(|from| text[from..].split_inclusive("}}").next());
        let Some(call) = call.filter(|call| call.ends_with("}}")) else {
            done.push(text);
            continue;
        };
        *capacity = capacity
            .checked_sub(1 + user.nats.tags.len() + account.nats.tags.len())
            .ok_or("permission templates look up too many tags")?;
        for value in values(&call[2..call.len() - 2], user, account)? {
            // Otherwise a user's name could widen its permissions.
            if value.contains(|character: char| {
                "*>{}".contains(character) || character.is_whitespace() || character.is_control()
            }) {
                return Err("a name or tag in a template has a wildcard or a space");
            }
            let bytes = text.len() + text.matches(call).count() * value.len();
            *capacity =
                capacity.checked_sub(bytes).ok_or("permission templates expand to too many subjects")?;
            open.push(text.replace(call, value));
        }
    }
    Ok(done)
}

fn values<'t>(
    call: &str,
    user: &'t Token<User>,
    account: &'t Token<Account>,
) -> Result<Vec<&'t str>, AuthError> {
    let call = call.trim().to_ascii_lowercase();
    let tagged = |tags: &'t [String], key: &str| {
        tags.iter().filter_map(|tag| tag.strip_prefix(key)?.strip_prefix(':')).collect()
    };
    Ok(match call.strip_suffix(')').and_then(|call| call.split_once('(')) {
        Some(("name", "")) => vec![&user.name],
        Some(("subject", "")) => vec![&user.sub],
        Some(("account-name", "")) => vec![&account.name],
        Some(("account-subject", "")) => vec![&account.sub],
        Some(("tag", key)) => tagged(&user.nats.tags, key),
        Some(("account-tag", key)) => tagged(&account.nats.tags, key),
        _ => return Err("a template calls an unknown function"),
    })
}
