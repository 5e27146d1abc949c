//! Extracts the command lines of the manual and of `--help`.

use std::path::Path;
use std::{fmt, fs};

pub(super) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// A line of an `sh` block or of `--help`.
    Shell,
    /// A line of any other block.
    Text,
    /// A code span.
    Prose,
}

pub(super) struct Example {
    /// The page and line number, or `--help`.
    pub(super) place: String,
    pub(super) kind: Kind,
    pub(super) line: String,
}

impl fmt::Display for Example {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: `{}`", self.place, self.line)
    }
}

impl Example {
    /// The words of each `drave` command, including one behind a prompt, `sudo` or `--`.
    pub(super) fn drave_commands(&self) -> Vec<Vec<String>> {
        let from_drave = |words: Vec<String>| {
            let is_program = |at: usize| at == 0 || ["$", "sudo", "--"].contains(&&*words[at - 1]);
            let start = (0..words.len()).find(|&at| words[at] == "drave" && is_program(at))?;
            let arguments = words[start..].iter().take_while(|it| !it.starts_with('>'));
            Some(arguments.cloned().collect::<Vec<_>>()).filter(|it| it.len() > 1)
        };
        commands(&self.line)
            .into_iter()
            .filter_map(from_drave)
            .collect()
    }
}

/// Splits a shell line into commands and their unquoted words, without its comment.
pub(super) fn commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = vec![vec![String::new()]];
    let mut quote = None;
    for letter in line.chars() {
        let words = commands.last_mut().unwrap();
        match (quote, letter) {
            (None, '\'' | '"') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, '#') if words.last().unwrap().is_empty() => break,
            (None, '|' | ';' | '&') => commands.push(vec![String::new()]),
            (None, ' ') => words.push(String::new()),
            _ => words.last_mut().unwrap().push(letter),
        }
    }
    for words in &mut commands {
        words.retain(|word| !word.is_empty());
    }
    commands.retain(|words| !words.is_empty());
    commands
}

/// The examples of README.md and of all pages under docs/.
pub(super) fn manual() -> Vec<Example> {
    let mut pages = vec!["README.md".to_owned()];
    let mut directories = vec!["docs".to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(Path::new(ROOT).join(&directory)).unwrap() {
            let entry = entry.unwrap();
            let name = format!("{directory}/{}", entry.file_name().to_string_lossy());
            // Running a client example installs packages there, which have their own pages.
            if entry.path().is_dir() && name != "docs/examples" {
                directories.push(name);
            } else if name.ends_with(".md") {
                pages.push(name);
            }
        }
    }
    pages.sort();
    pages.iter().map(String::as_str).flat_map(page).collect()
}

fn page(name: &str) -> Vec<Example> {
    let text = fs::read_to_string(Path::new(ROOT).join(name)).unwrap();
    let mut examples = Vec::new();
    let mut block = None;
    // The current paragraph, or a command that continues on the next line.
    let mut pending = String::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim).chain([""])) {
        let mut add = |kind: Kind, line: String| {
            let place = format!("{name}:{number}");
            examples.push(Example { place, kind, line });
        };
        let fence = line.strip_prefix("```");
        if fence.is_none() {
            pending.push_str(line.trim_end_matches('\\'));
            pending.push(' ');
        }
        match block {
            None if fence.is_some() || line.is_empty() => {
                for span in std::mem::take(&mut pending).split('`').skip(1).step_by(2) {
                    for line in alternatives(&span.replace("\\|", "|")) {
                        add(Kind::Prose, line);
                    }
                }
                block = fence.map(|language| match language {
                    "sh" | "bash" | "shell" => Kind::Shell,
                    _ => Kind::Text,
                });
            }
            Some(_) if fence.is_some() => block = None,
            Some(kind) if !line.ends_with('\\') => {
                add(kind, std::mem::take(&mut pending).trim().to_owned());
            }
            _ => {}
        }
    }
    examples.retain(|it| !commands(&it.line).is_empty());
    examples
}

/// Expands a word such as `bash|zsh|fish` to one line for each alternative.
fn alternatives(span: &str) -> Vec<String> {
    let is_choice = |word: &&str| word.contains('|') && word.starts_with(char::is_alphabetic);
    match span.split(' ').find(is_choice) {
        Some(word) => word.split('|').map(|it| span.replace(word, it)).collect(),
        None => vec![span.to_owned()],
    }
}

/// The examples that `--help` prints, each once.
pub(super) fn help() -> Vec<Example> {
    let mut examples = Vec::new();
    collect(&drave::cli::command_line(), &mut examples);
    examples
}

fn collect(command: &clap::Command, examples: &mut Vec<Example>) {
    for subcommand in command.get_subcommands() {
        collect(subcommand, examples);
    }
    let text = command.get_after_help().map(ToString::to_string);
    let text = text.unwrap_or_default();
    let lines = text.lines().skip_while(|line| *line != "Examples:");
    for line in lines.skip(1).map_while(|it| it.strip_prefix("  ")) {
        if !line.is_empty() && examples.iter().all(|it| it.line != line) {
            examples.push(Example {
                place: "--help".to_owned(),
                kind: Kind::Shell,
                line: line.to_owned(),
            });
        }
    }
}
