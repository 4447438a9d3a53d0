//! The commands `completions` and `man`.

use clap::{Command, arg, value_parser};
use clap_mangen::Man;
use std::io::{self, Write};

pub use clap_complete::Shell;

pub fn commands() -> [Command; 2] {
    let shell = arg!(<SHELL> "Shell to generate the script for").value_parser(value_parser!(Shell));
    [
        Command::new("completions").about("Print a shell completion script").arg(shell),
        Command::new("man").about("Print the man page in roff format"),
    ]
}

/// One man page in roff format, with a section for each subcommand.
pub fn man_page(command: Command) -> String {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    let head = render(&command, &[Man::render_title, Man::render_name_section]);
    head + &sections(&command) + &subcommand_sections(&command)
}

fn subcommand_sections(command: &Command) -> String {
    let section = |subcommand: &Command| {
        let title = subcommand.get_bin_name().unwrap_or_default().to_uppercase();
        let body = sections(subcommand).replace("\n.SH ", "\n.SS ");
        format!(".SH \"{title}\"\n{body}{}", subcommand_sections(subcommand))
    };
    command.get_subcommands().map(section).collect()
}

fn sections(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string().replace("Usage:", "").replace('-', "\\-");
    let usage: Vec<&str> = usage.lines().map(str::trim).collect();
    let mut text = format!("\n.SH SYNOPSIS\n{}\n", usage.join("\n.br\n"));
    text += &render(command, &[Man::render_description_section, Man::render_options_section]);
    if command.get_after_long_help().or(command.get_after_help()).is_some() {
        text += &render(command, &[Man::render_extra_section]).replace(".SH EXTRA", ".SH NOTES");
    }
    text
}

type Section = fn(&Man, &mut dyn Write) -> io::Result<()>;

fn render(command: &Command, sections: &[Section]) -> String {
    let (man, mut roff) = (Man::new(command.clone()), Vec::new());
    for section in sections {
        section(&man, &mut roff).expect("writing to memory cannot fail");
    }
    String::from_utf8_lossy(&roff).into_owned()
}

pub fn completions(mut command: Command, shell: Shell) -> String {
    // clap_complete panics on write errors, so it does not get standard output.
    let (name, mut script) = (command.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut command, &name, &mut script);
    // Its bash script spells a hyphen in the program name in two ways, which breaks all subcommands.
    String::from_utf8_lossy(&script).replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}
