//! Reads the arguments of a tool as models write them, and names the argument in an error.

use rmcp::ErrorData;
use rmcp::handler::server::common::FromContextPart;
use rmcp::handler::server::tool::ToolCallContext;
use rmcp::model::JsonObject;
use rmcp::schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::borrow::Cow;

/// With this start, rmcp reports an error as the tool's result, which the model sees.
const ERROR_START: &str = "failed to deserialize parameters:";

/// The macro `tool` finds a tool's schema by the name of this type.
pub struct Parameters<P>(pub P);

impl<P: JsonSchema> JsonSchema for Parameters<P> {
    fn schema_name() -> Cow<'static, str> {
        P::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        P::json_schema(generator)
    }
}

impl<S, P: DeserializeOwned> FromContextPart<ToolCallContext<'_, S>> for Parameters<P> {
    fn from_context_part(context: &mut ToolCallContext<'_, S>) -> Result<Self, ErrorData> {
        let mut arguments = context.arguments.take().unwrap_or_default();
        // Models write null for an argument that they omit.
        arguments.retain(|_, value| !value.is_null());
        arguments.values_mut().for_each(make_integer);
        parse(arguments.clone()).map(Parameters).map_err(|error| {
            let name = culprit::<P>(&arguments, &error).map(|name| format!("{name}: ")).unwrap_or_default();
            ErrorData::invalid_params(format!("{ERROR_START} {name}{error}"), None)
        })
    }
}

/// JSON Schema counts `10.0` as an integer.
fn make_integer(value: &mut Value) {
    if let Some(number) = value.as_f64().filter(|_| value.is_f64())
        && number == number as i64 as f64
    {
        *value = (number as i64).into();
    }
}

fn parse<P: DeserializeOwned>(arguments: JsonObject) -> Result<P, String> {
    serde_json::from_value(Value::Object(arguments)).map_err(|error| error.to_string())
}

/// Finds the argument that causes an error by trial, because serde keeps no path through a flattened struct.
fn culprit<'a, P: DeserializeOwned>(arguments: &'a JsonObject, error: &str) -> Option<&'a String> {
    let is_missing = |error: &str| error.starts_with("missing field");
    if is_missing(error) || error.starts_with("unknown field") {
        return None;
    }
    let error_with = |is_given: &dyn Fn(&String) -> bool| {
        let mut some = arguments.clone();
        some.retain(|name, _| is_given(name));
        parse::<P>(some).err()
    };
    let fails_alone = |name: &&String| error_with(&|other| other == *name).is_some_and(|own| own == error);
    // A flattened argument is read only once the required ones are there.
    let is_needed_to_fail = |name: &&String| {
        error_with(&|other| other != *name).is_none_or(|own| own != error && !is_missing(&own))
    };
    arguments.keys().find(fails_alone).or_else(|| arguments.keys().find(is_needed_to_fail))
}
