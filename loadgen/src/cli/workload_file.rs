//! Reads a workload file. Its keys are the long options of a run, so the command line's parser checks them.

use super::fleet::check_member;
use super::run::{RunArgs, parse};
use crate::check::check;
use crate::fleet::Member;
use clap::CommandFactory;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// All phases use one server, so options under these headings belong at the top of the file.
const SERVER_HEADINGS: [&str; 3] = ["Server", "TLS", "Credentials"];
/// An option that sets the pacing, and the inherited options that it replaces.
const REPLACES: [(&str, &[&str]); 3] = [
    ("rate", &["ramp", "closed", "window", "batch"]),
    ("ramp", &["rate", "closed", "window", "batch"]),
    ("closed", &["rate", "ramp", "arrival"]),
];
/// The rate of a load that states no pacing. It differs from the command line's, because a file must
/// describe the same load in every version.
const DEFAULT_RATE: &str = "--rate=50k";

/// Command-line words by option name. A switch that is off has none.
type Options = BTreeMap<String, Option<String>>;

/// Returns the phases, each with the loads that run in it at the same time.
pub fn read(text: &str, address: Option<&str>, via: Option<&str>) -> Result<Vec<Vec<Member>>, String> {
    let mut top: Table = text.parse().map_err(|error| format!("{error}"))?;
    let phases = take_tables(&mut top, "phase")?;
    if phases.is_empty() {
        return Err("there is no [[phase]] table".to_owned());
    }
    // Files get shared, and running one must not run its author's commands.
    if top.keys().any(|key| key.replace('_', "-") == "server-via") {
        return Err("`server-via` runs a command: give it as --server-via instead".to_owned());
    }
    top.extend(via.map(|prefix| ("server-via".to_owned(), prefix.into())));
    top.extend(address.map(|address| ("address".to_owned(), address.into())));
    let name = take_name(&mut top, "")?;
    let defaults = inherit(None, &top)?;
    let phase = |(number, mut table)| {
        let own = take_name(&mut table, &format!("phase {number}"))?;
        let name = if name.is_empty() { own } else { format!("{name}: {own}") };
        read_phase(&name, table, &defaults).map_err(|error| format!("{name}: {error}"))
    };
    (1..).zip(phases).map(phase).collect()
}

fn read_phase(name: &str, mut table: Table, defaults: &Options) -> Result<Vec<Member>, String> {
    let loads = take_tables(&mut table, "load")?;
    let defaults = inherit(Some(defaults), &table)?;
    if loads.is_empty() {
        return Ok(vec![member(name, &defaults)?]);
    }
    let mut members = Vec::new();
    for (number, mut table) in (1..).zip(loads) {
        let own = take_name(&mut table, &format!("load {number}"))?;
        let load = inherit(Some(&defaults), &table).and_then(|options| {
            let load = member(&format!("{name}: {own}"), &options)?;
            check_member(&load.trial).map(|()| load)
        });
        members.push(load.map_err(|error| format!("{own}: {error}"))?);
    }
    Ok(members)
}

fn member(name: &str, options: &Options) -> Result<Member, String> {
    let is_set = |name: &str| matches!(options.get(name), Some(Some(_)));
    let has_pacing = ["rate", "ramp", "closed", "preset"].into_iter().any(is_set);
    let rate = (!has_pacing).then(|| DEFAULT_RATE.to_owned());
    let arguments: Vec<String> =
        options.values().flatten().cloned().chain(rate).chain([format!("--name={name}")]).collect();
    let trial = parse(&arguments)?.trial()?;
    check(&trial.workload)?;
    Ok(Member { arguments, trial, launcher: None })
}

fn take_tables(table: &mut Table, key: &str) -> Result<Vec<Table>, String> {
    let tables = table.remove(key).map_or(Ok(Vec::new()), Value::try_into);
    tables.map_err(|_| format!("`{key}` must be a list of tables: write its heading in double brackets"))
}

fn take_name(table: &mut Table, default: &str) -> Result<String, String> {
    match table.remove("name") {
        None => Ok(default.to_owned()),
        Some(Value::String(name)) if !name.contains(char::is_control) => Ok(name),
        Some(other) => Err(format!("name = {other}: write one line of text")),
    }
}

fn inherit(defaults: Option<&Options>, table: &Table) -> Result<Options, String> {
    let (known, mut own) = (RunArgs::command(), Options::new());
    for (key, value) in table {
        let name = key.replace('_', "-");
        let option =
            known.get_arguments().find(|option| option.get_long() == Some(&name)).ok_or_else(|| {
                format!("unknown key {key:?}: the keys are the options in `ringbolt-loadgen --help`")
            })?;
        let heading = option.get_help_heading().unwrap_or_default();
        // A file that names a secret and an address would send the one to the other.
        if heading == "Output" || name == "find-max" || name == "admin-token-file" {
            return Err(format!("`{key}` cannot be set in a workload file"));
        }
        if defaults.is_some() && SERVER_HEADINGS.contains(&heading) {
            return Err(format!("`{key}` applies to all phases: move it above the first [[phase]]"));
        }
        let word = match (option.get_action().takes_values(), value) {
            (false, Value::Boolean(is_on)) => is_on.then(|| format!("--{name}")),
            (false, _) => return Err(format!("`{key}` must be true or false")),
            (true, Value::Array(items)) if items.is_empty() => None,
            (true, _) => {
                let text = text(value).ok_or_else(|| format!("`{key}` must be text, a number or a list"))?;
                Some(format!("--{name}={text}"))
            }
        };
        if own.insert(name, word).is_some() {
            return Err(format!("`{key}` is set twice"));
        }
    }
    let mut all = defaults.cloned().unwrap_or_default();
    for (_, replaced) in REPLACES.iter().filter(|(name, _)| matches!(own.get(*name), Some(Some(_)))) {
        all.retain(|name, _| !replaced.contains(&name.as_str()));
    }
    all.extend(own);
    let fixed = ["publishers", "subscribers", "subjects", "rate", "payload"];
    let overridden = fixed.iter().map(|&name| ["preset", name]).chain([["ramp", "rate"]]);
    match overridden.into_iter().find(|names| names.iter().all(|&name| all.contains_key(name))) {
        Some([winner, loser]) => Err(format!("`{winner}` and `{loser}` cannot be combined")),
        None => Ok(all),
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(_) | Value::Float(_) => Some(value.to_string()),
        Value::Array(items) => Some(items.iter().map(text).collect::<Option<Vec<_>>>()?.join(",")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../workloads/busy-hour.toml");

    fn arguments(text: &str) -> Vec<String> {
        read(text, None, None)
            .expect("a valid file")
            .concat()
            .iter()
            .map(|load| load.arguments.join(" "))
            .collect()
    }

    #[test]
    fn a_load_inherits_from_its_phase_and_the_file() {
        let text =
            "rate = 500\nwarm_up = '1s'\n[[phase]]\nclosed = true\n[[phase.load]]\n[[phase.load]]\nrate = 7";
        assert_eq!(
            arguments(text),
            ["--closed --warm-up=1s --name=phase 1: load 1", "--rate=7 --warm-up=1s --name=phase 1: load 2"]
        );
        assert_eq!(arguments(&format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"))), arguments(EXAMPLE));
    }

    #[test]
    fn a_load_without_pacing_keeps_the_rate_of_released_versions() {
        assert_eq!(arguments("[[phase]]"), ["--rate=50k --name=phase 1"]);
    }

    #[test]
    fn a_mistake_is_reported_with_its_place() {
        for (text, words) in [
            ("rate = 5", "no [[phase]]"),
            ("[phase]", "double brackets"),
            ("[[phase]]\nrate = 5k", "line 2"),
            ("[[phase]]\n[[phase]]\nrat = 5", "phase 2: unknown key \"rat\""),
            ("[[phase]]\nname = 'peak'\n[[phase.load]]\nduration = 5", "peak: load 1: invalid value '5'"),
            ("[[phase]]\ndialect = 'nats'", "applies to all phases"),
            ("[[phase]]\nclosed = 'yes'", "true or false"),
            ("preset = 'connections-1000'\n[[phase]]\nrate = 5", "cannot be combined"),
        ] {
            let error = read(text, None, None).expect_err(text);
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn fuzzed_workload_files_are_read_or_refused() {
        let values =
            ["0", "-1", "1e99", "nan", "''", "'..'", "'é'", "[]", "[[1]]", "{}", "true", "4294967295"];
        for seed in ringbolt_testkit::seeds::range(60) {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut lines: Vec<String> = EXAMPLE.lines().map(str::to_owned).collect();
            let [first, second, third] = [(); 3].map(|()| random.usize(..lines.len()));
            lines.swap(first, second);
            if let Some((key, _)) = lines[third].split_once('=') {
                lines[third] = format!("{key}= {}", values[random.usize(..values.len())]);
            }
            match read(&lines.join("\n"), None, None) {
                Ok(phases) => assert!(phases.iter().all(|loads| !loads.is_empty()), "seed {seed}"),
                Err(error) => assert!(!error.is_empty(), "seed {seed}"),
            }
        }
    }
}
