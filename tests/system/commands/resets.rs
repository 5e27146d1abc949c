//! `drave group reset-offsets`: its check, selections, sources and preview.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use super::{json, stdout_of, unique};
use crate::{cli, cluster};

/// A topic with 3 partitions of 5 records, and a group of the same name at offset 1.
struct Group(String);

impl Group {
    fn new() -> Group {
        let name = unique("reset");
        stdout_of(&["topic", "create", &name, "-p", "3"], b"");
        for partition in ["0", "1", "2"] {
            stdout_of(&["produce", &name, "-p", partition], b"0\n1\n2\n3\n4\n");
        }
        let group = Group(name);
        group.reset("@ --topic @ --to-offset 1", "").unwrap();
        group
    }

    /// Returns what the command printed. `@` stands for the name, and FILE for a file with `lines`.
    fn reset(&self, arguments: &str, lines: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines.replace('@', &self.0)).unwrap();
        let line = format!("group reset-offsets {arguments}").replace('@', &self.0);
        let line = line.replace("FILE", file.path().to_str().unwrap());
        let words: Vec<&str> = line.split(' ').collect();
        let (is_done, printed) = cli::outcome_at(&cluster::shared().bootstrap(), &words);
        let lines = printed.lines().filter(|it| !it.starts_with("waiting"));
        let printed = lines.collect::<Vec<_>>().join("\n").replace(&self.0, "@");
        if is_done { Ok(printed) } else { Err(printed) }
    }

    fn offsets(&self) -> Vec<i64> {
        let plan = json(&[
            "group",
            "reset-offsets",
            &self.0,
            "--to-latest",
            "--dry-run",
        ]);
        let lines = plan.as_array().unwrap().iter();
        lines.map(|it| it["before"].as_i64().unwrap()).collect()
    }

    /// Runs a shell command on a pseudo-terminal, and returns the output up to the prompt.
    fn on_terminal(&self, line: &str, answer: impl FnOnce() -> &'static str) -> String {
        let reset = format!("\"$PROGRAM\" group reset-offsets {}", self.0);
        let mut child = Command::new("script")
            .args(["-qec", &line.replace("RESET", &reset), "/dev/null"])
            .env("SHELL", "/bin/sh")
            .env("PROGRAM", cluster::drave())
            .env("DRAVE_BOOTSTRAP", cluster::shared().bootstrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("script, of util-linux");
        let (mut keyboard, screen) = (child.stdin.take().unwrap(), child.stdout.as_mut().unwrap());
        let (mut shown, mut byte) = (String::new(), [0]);
        while screen.read_exact(&mut byte).is_ok() {
            shown.push(char::from(byte[0]));
            if shown.ends_with("[y/N]") {
                keyboard.write_all(answer().as_bytes()).unwrap();
                break;
            }
        }
        child.wait_with_output().unwrap();
        shown
    }
}

#[test]
fn offsets_from_a_file_are_checked_in_every_mode() {
    let group = Group::new();
    for mode in [" --dry-run", " --live", ""] {
        for (options, lines, expected) in [
            ("", "@,0,2\n@,3,0", "topic @ has no partition 3"),
            (" --topic @", "other,0,0", "no offset for topic @"),
            (" --topic @:1", "@,0,0", "no offset for @-1"),
        ] {
            let refused = group.reset(&format!("@ --from-file FILE{options}{mode}"), lines);
            let error = refused.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
    let unknown = group.reset("@ --from-file FILE --dry-run --timeout 2", "@-gone,0,0");
    unknown.unwrap_err();
    assert_eq!(group.offsets(), [1, 1, 1]);

    stdout_of(
        &["topic", "trim", &group.0, "--before-offset", "2", "-p", "0"],
        b"",
    );
    assert_eq!(group.reset("@ --topic @:0 --export", "").unwrap(), "@,0,1");
    let printed = group
        .reset("@ --from-file FILE", "@,0,1\n@,1,5\n@,2,6")
        .unwrap();
    assert_eq!(printed.matches("out of range").count(), 2, "{printed}");
    assert_eq!(group.offsets(), [2, 5, 5]);
}

#[test]
fn offsets_are_selected_by_partition_exported_and_copied() {
    let group = Group::new();
    let reset = |arguments: &str| group.reset(arguments, "").unwrap();
    reset("@ --topic @:0,2 --topic @:2 --shift-by 2");
    assert_eq!(reset("@ --topic @:1 --to-latest --export"), "@,1,5");
    let exported = reset("@ --export");
    assert_eq!(exported, "@,0,3\n@,1,1\n@,2,3");
    reset("@-copy --to-group @ --topic @:1,2");
    assert_eq!(reset("@-copy --export"), "@,1,1\n@,2,3");
    reset("@ --to-earliest");
    group.reset("@ --from-file FILE", &exported).unwrap();
    for wrong in ["@", "@ --to-group @-typo", "@ --topic @: --to-latest"] {
        group.reset(wrong, "").unwrap_err();
    }
    assert_eq!(group.offsets(), [3, 1, 3]);
}

#[test]
fn a_typed_reset_shows_its_effect_first_and_a_script_gets_no_prompt() {
    let group = Group::new();
    let shown = group.on_terminal("exec RESET --shift-by 1", || "n\n");
    assert!(shown.contains("AFTER"), "{shown}");
    assert_eq!(group.offsets(), [1, 1, 1]);
    group.on_terminal("exec RESET --shift-by 1", || "y\n");
    group.on_terminal("exec RESET --shift-by 1 --yes", || "n\n");
    group.on_terminal("RESET --shift-by 1; true", || "n\n");
    assert_eq!(group.offsets(), [4, 4, 4]);
    group.on_terminal("exec RESET --shift-by 1", || {
        group.reset("@ --to-earliest", "").unwrap();
        "y\n"
    });
    assert_eq!(group.offsets(), [0, 0, 0], "the preview was outdated");
}

#[test]
fn a_reset_warns_of_a_time_in_the_future() {
    let (group, bootstrap) = (Group::new(), cluster::shared().bootstrap());
    let reset = ["group", "reset-offsets", &group.0, "--dry-run"];
    for (time, warns) in [("2200-01-01 09:00", true), ("1m", false)] {
        let words = [&reset[..], &["--to-datetime", time]].concat();
        let (is_done, printed) = cli::outcome_at(&bootstrap, &words);
        assert!(is_done, "{printed}");
        assert_eq!(printed.contains("is in the future"), warns, "{printed}");
    }
}

#[test]
fn a_reset_refuses_an_unknown_topic_without_waiting_for_it() {
    let group = Group::new();
    let started = std::time::Instant::now();
    let reset = group.reset("@ --topic @-typo --to-earliest --timeout 120", "");
    let error = reset.unwrap_err();
    assert!(error.contains("@-typo"), "{error}");
    assert!(started.elapsed().as_secs() < 60, "{error}");
}
