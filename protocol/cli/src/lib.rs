//! The flags, errors and output that `ringbolt` shares with `ringbolt-mcp`. This is not a supported API.

pub mod admin;
pub mod connection;
pub mod failure;
pub mod input;
pub mod output;
pub mod secret_files;

/// Makes an empty environment variable count as unset.
pub fn ignore_empty_variables(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|flag| match flag.get_env().and_then(std::env::var_os) {
        Some(value) if value.is_empty() => flag.env(None),
        _ => flag,
    });
    command.mut_subcommands(ignore_empty_variables)
}
