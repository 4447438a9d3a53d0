//! Subjects of a scope with what they name of a user filled in: `orders.{{name()}}`, `{{tag(team)}}.>`.

use super::claims::{Account, Subjects, User};
use super::token::{Fault, Token};
use ringbolt_shard::auth::Rule;

/// Of all that is made for one list, on the way too: tags multiply.
const BYTES_MAX: usize = 64 << 10;

/// What allows by a tag that is not there allows nothing; what denies so keeps the user out.
pub fn fill(list: &Subjects, user: &Token<User>, account: &Token<Account>) -> Result<Subjects, Fault> {
    let (mut room, mut filled) = (BYTES_MAX, Subjects::default());
    let is_rule = |text: &String| Rule::parse(text).is_some();
    for template in list.allow.iter().flatten() {
        filled
            .allow
            .get_or_insert_default()
            .extend(each(template, user, account, &mut room)?.into_iter().filter(is_rule));
    }
    for template in &list.deny {
        let denied = each(template, user, account, &mut room)?;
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

fn each(
    template: &str,
    user: &Token<User>,
    account: &Token<Account>,
    room: &mut usize,
) -> Result<Vec<String>, Fault> {
    let (mut open, mut done) = (vec![template.to_owned()], Vec::new());
    while let Some(text) = open.pop() {
        let call = text.find("{{").and_then(|from| text[from..].split_inclusive("}}").next());
        let Some(call) = call.filter(|call| call.ends_with("}}")) else {
            done.push(text);
            continue;
        };
        *room = room
            .checked_sub(1 + user.nats.tags.len() + account.nats.tags.len())
            .ok_or("permission templates look up too many tags")?;
        for value in values(&call[2..call.len() - 2], user, account)? {
            // Whoever chooses a name would choose what it may do.
            if value.contains(|letter: char| {
                "*>{}".contains(letter) || letter.is_whitespace() || letter.is_control()
            }) {
                return Err("a name or tag in a template has a wildcard or a space");
            }
            let bytes = text.len() + text.matches(call).count() * value.len();
            *room = room.checked_sub(bytes).ok_or("permission templates expand to too many subjects")?;
            open.push(text.replace(call, value));
        }
    }
    Ok(done)
}

fn values<'t>(call: &str, user: &'t Token<User>, account: &'t Token<Account>) -> Result<Vec<&'t str>, Fault> {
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
