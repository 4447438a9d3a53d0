//! The `ringbolt { … }` block of a `nats.conf`, which sets any ringbolt setting by its own name.

use super::context::{Context, origin};
use super::language::{Entry, Value};
use crate::config::settings::Setting;
use crate::config::sources::{is_numeric, switch_word, unknown};

pub(super) fn block(section: &Entry, context: &mut Context<'_>) {
    for entry in context.block(&section.node) {
        let Some(setting) = Setting::find(&entry.key.to_ascii_lowercase()) else {
            context.errors.extend((!entry.is_named).then(|| unknown(&entry.key, &entry.place)));
            continue;
        };
        match text(setting, &entry.node.value) {
            Some(text) => context.own_settings.push((setting.key, text, origin(entry))),
            None => context.refuse(&entry.node, &format!("takes {}: put text in quotes", setting.value)),
        }
    }
}

fn text(setting: &Setting, value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Float(number) if is_numeric(setting) => Some(number.to_string()),
        Value::Bool(is_on) => switch_word(setting, *is_on).map(str::to_owned),
        Value::List(nodes) => {
            let parts: Option<Vec<String>> = nodes.iter().map(|node| text(setting, &node.value)).collect();
            Some(parts?.join(","))
        }
        Value::Float(_) | Value::Date | Value::Block(_) => None,
    }
}
