//! Layer tables: within each listed folder, a module may import only from the rows before its own.

use super::modules::{Imports, Modules};
use super::{CRATES, assert_none, sources};

/// Each folder with its modules, lowest layer first. Modules in one row do not import each other.
/// The folder's own `lib.rs` or `mod.rs` is above them all.
const LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "server/shard/src/",
        &[
            &["limits", "metrics"],
            &["base"],
            &["auth", "budget", "queue_groups"],
            &["collections", "monitoring"],
            &["cluster"],
            &["control", "router"],
            &["accounts", "message"],
            &["event"],
            &["delivery", "mesh"],
            &["ack_groups", "registry"],
            &["bus"],
            &["clients"],
            &["streams"],
            &["shard"],
            &["internal"],
        ],
    ),
    (
        "server/streams/src/",
        &[
            &["base"],
            &["config"],
            &["index"],
            &["context"],
            &["consumer"],
            &["machine"],
            &["api", "archive"],
            &["shard_message"],
            &["store"],
            &["cluster"],
            &["stream"],
            &["engine"],
            &["backup", "sim"],
        ],
    ),
    (
        "server/src/io/",
        &[
            &["error", "os"],
            &["telemetry"],
            &["storage", "transport"],
            &["platform"],
            &["channels"],
            &["workers"],
            &["admin", "linux", "shard_loop"],
            &["control_plane"],
            &["process"],
        ],
    ),
];

fn violations(folder: &str, rows: &[&[&str]], imports: &Imports<'_>) -> Vec<String> {
    let module = |file: &str| Some(file.strip_prefix(folder)?.split(['/', '.']).next()?.to_owned());
    let row = |module: &str| match module {
        "lib" | "mod" => Some(rows.len()),
        _ => rows.iter().position(|row| row.contains(&module)),
    };
    let mut found = Vec::new();
    for (file, imported) in imports {
        for target in imported {
            let (Some(from), Some(to)) = (module(file), module(target)) else { continue };
            match (row(&from), row(&to)) {
                (None, _) => found.push(format!("{folder}{from} has no row in LAYERS")),
                (_, None) => found.push(format!("{folder}{to} has no row in LAYERS")),
                (own, other) if from != to && other >= own => found.push(format!("{file} imports {target}")),
                _ => {}
            }
        }
    }
    found
}

#[test]
fn modules_import_only_from_lower_layers() {
    let sources = sources();
    let imports: Imports<'_> = CRATES.iter().flat_map(|root| Modules::new(sources, root).imports()).collect();
    for (folder, rows) in LAYERS {
        assert!(imports.keys().any(|file| file.starts_with(folder)), "{folder} has no sources");
        assert_none(&violations(folder, rows, &imports));
    }
}

#[test]
fn upward_sideways_and_unlisted_imports_are_reported() {
    let check = |from, to| violations("a/", &[&["low"], &["left", "right"]], &[(from, [to].into())].into());
    assert!(check("a/left/one.rs", "a/low.rs").is_empty());
    assert!(check("a/left/one.rs", "a/left/two.rs").is_empty());
    assert_eq!(check("a/low.rs", "a/left/one.rs"), ["a/low.rs imports a/left/one.rs"]);
    assert_eq!(check("a/right.rs", "a/left/one.rs"), ["a/right.rs imports a/left/one.rs"]);
    assert_eq!(check("a/new.rs", "a/low.rs"), ["a/new has no row in LAYERS"]);
}
