//! Draws flame graphs of the brokers' CPU time under load, from samples that `perf` records.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use inferno::flamegraph::color::{Color, PaletteMap};
use inferno::flamegraph::{self, Direction};

/// Takes samples of processes while a load runs.
pub(crate) struct Recording {
    perf: Child,
    samples: PathBuf,
}

impl Recording {
    /// Begins after `warm_up`, and ends by itself after `measured`.
    pub(crate) fn begin(
        pids: &[u32],
        (warm_up, measured): (Duration, Duration),
        folder: &Path,
    ) -> anyhow::Result<Recording> {
        let samples = folder.join("perf.data");
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        // Without frame pointers in the program, copies of the stacks are unwound afterwards.
        let perf = Command::new("perf")
            .args(["record", "-F", "499", "--call-graph", "dwarf,16384"])
            .args(["--delay", &warm_up.as_millis().to_string()])
            .args(["-p", &pids.join(","), "-o"])
            .arg(&samples)
            .args(["--", "sleep", &(warm_up + measured).as_secs().to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("flame graphs need `perf`")?;
        Ok(Recording { perf, samples })
    }

    /// Draws what was recorded.
    pub(crate) fn draw(mut self, title: &str, to: &Path) -> anyhow::Result<()> {
        ensure!(self.perf.wait()?.success(), "`perf record` failed");
        let script = Command::new("perf")
            .args(["script", "--no-inline", "-F", "comm,ip,sym,dso", "-i"])
            .arg(&self.samples)
            .stderr(Stdio::null())
            .output()?;
        fs::remove_file(&self.samples).ok();
        let (stacks, mut colors) = fold(&String::from_utf8_lossy(&script.stdout));
        ensure!(!stacks.is_empty(), "`perf` recorded no samples");
        let mut options = flamegraph::Options::default();
        options.title = format!("{title}: blue is drave, violet openraft, orange the kernel");
        options.direction = Direction::Inverted;
        options.image_width = Some(1400);
        options.min_width = 0.2; // percent
        options.palette_map = Some(&mut colors);
        let mut svg = Vec::new();
        flamegraph::from_lines(&mut options, stacks.iter().map(String::as_str), &mut svg)?;
        fs::write(to, svg).with_context(|| to.display().to_string())
    }
}

/// Prefixes of the frames of the runtime and the standard library, which are omitted.
const PLUMBING: [&str; 14] = [
    "[unknown]",
    "clone3",
    "start_thread",
    "std::",
    "core::",
    "alloc::",
    "tokio::runtime::task",
    "tokio::runtime::scheduler",
    "tokio::runtime::context",
    "futures",
    "tracing",
    "entry_SYSCALL",
    "do_syscall",
    "__x64_sys",
];

/// Converts the output of `perf script` to lines of the form `thread;caller;callee samples`, and
/// assigns each frame its color.
fn fold(script: &str) -> (Vec<String>, PaletteMap) {
    let mut samples = BTreeMap::<String, u32>::new();
    let mut colors = PaletteMap::default();
    for sample in script.split("\n\n") {
        // The thread's name, and then the functions from the innermost to the outermost.
        let mut lines = sample.trim_start_matches('\n').lines();
        let Some(thread) = lines.next() else {
            continue;
        };
        let frames = std::iter::once((thread.trim(), "")).chain(lines.rev().filter_map(frame));
        let mut stack = Vec::new();
        for (function, file) in frames {
            let name = function.replace(';', ",");
            colors.insert(&name, color(function, file));
            stack.push(name);
        }
        *samples.entry(stack.join(";")).or_default() += 1;
    }
    let line = |(stack, samples)| format!("{stack} {samples}");
    (samples.into_iter().map(line).collect(), colors)
}

/// The function and the file in a line like `  55d0c3 name (file)`, unless it is omitted.
fn frame(line: &str) -> Option<(&str, &str)> {
    let (_, rest) = line.trim_start().split_once(' ')?;
    let (name, file) = rest.rsplit_once(" (").unwrap_or((rest, ""));
    let plain = name.trim_start_matches(['<', '&']);
    let is_plumbing = PLUMBING.iter().any(|start| plain.starts_with(start));
    (!is_plumbing).then(|| (name.trim_end_matches("::{{closure}}"), file))
}

fn color(function: &str, file: &str) -> Color {
    match function.trim_start_matches(['<', '&']) {
        _ if file.contains("kernel") => Color::new(0xf0, 0xb2, 0x7a),
        name if name.starts_with("drave") => Color::new(0x8e, 0xc7, 0xe8),
        name if name.starts_with("openraft") => Color::new(0xb9, 0xa7, 0xe0),
        _ => Color::new(0xd5, 0xd8, 0xdc),
    }
}
