//! Attributes that report a test as ignored where the host lacks what it needs.
//!
//! The test runner cannot ignore a test once it has started, so a test that returns early counts as passed.
//! The decision must be made at compile time: `build.rs` looks at the host, and these attributes turn its
//! answers into `#[ignore]`. They are a crate of their own so that the product's crates need no build script,
//! and so that a newly installed program recompiles only the tests of the packages that use peers.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// `#[needs(python, nats_server)]`, above `#[test]`, ignores the test where one of these is missing.
/// `build.rs` has the names.
#[proc_macro_attribute]
pub fn needs(names: TokenStream, test: TokenStream) -> TokenStream {
    let names = names.to_string().replace("redis_server", "redis-server");
    let names = names.replace("systemd_analyze", "systemd-analyze");
    let names: Vec<&str> = names.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    let modules = names.contains(&"node").then_some("node_modules");
    let lacks = names.iter().copied().chain(modules).map(lack_of).filter(|lack| !lack.is_empty());
    let lacks: Vec<&str> = lacks.collect();

    let mut tokens: Vec<TokenTree> = test.into_iter().collect();
    // Attributes expand from the top, so a `#[test]` above this one would never see the `#[ignore]`.
    let is_test =
        |token: &TokenTree| matches!(token, TokenTree::Group(one) if one.stream().to_string() == "test");
    assert!(tokens.iter().any(is_test), "put this attribute above #[test]");
    let Some(TokenTree::Group(body)) = tokens.pop() else { panic!("this attribute is for a function") };
    let mut statements = code(&format!("::ringbolt_testkit::declare(&{names:?});"));
    statements.extend(body.stream());
    let mut declaring = Group::new(Delimiter::Brace, statements);
    declaring.set_span(body.span());

    let mut output = match lacks.first() {
        Some(lack) => code(&format!("#[ignore = \"needs {lack}\"]")),
        None => TokenStream::new(),
    };
    output.extend(tokens.into_iter().chain([declaring.into()]));
    output
}

/// Makes the tests `NAME::ringbolt` and `NAME::nats_server` of a function that takes a
/// `ringbolt_testkit::Program`, or something made from one. So ringbolt's half runs without nats-server. The
/// arguments are what both halves need.
#[proc_macro_attribute]
pub fn on_both_servers(names: TokenStream, function: TokenStream) -> TokenStream {
    let mut words = function.clone().into_iter().map(|token| token.to_string());
    let name = words.find(|word| word == "fn").and(words.next()).expect("this attribute is for a function");
    let mut output = code(&format!(
        "mod {name} {{
            #[::ringbolt_needs::needs({names})]
            #[test]
            fn ringbolt() {{ super::{name}(::ringbolt_testkit::Program::Ringbolt.into()); }}

            #[::ringbolt_needs::needs(nats_server, {names})]
            #[test]
            fn nats_server() {{ super::{name}(::ringbolt_testkit::Program::NatsServer.into()); }}
        }}"
    ));
    output.extend(function);
    output
}

/// Empty if the host meets the need.
fn lack_of(name: &str) -> &'static str {
    let mut answers = env!("RINGBOLT_NEEDS").split(';').filter_map(|answer| answer.split_once('='));
    let answer = answers.find(|answer| answer.0 == name);
    answer.unwrap_or_else(|| panic!("add `{name}` to server/testkit/needs/build.rs")).1
}

fn code(text: &str) -> TokenStream {
    text.parse().expect("valid Rust")
}
