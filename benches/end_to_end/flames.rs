//! Draws flame graphs of the brokers' CPU time under load, from samples that `perf` records.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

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
        let all = Frame::of(&String::from_utf8_lossy(&script.stdout));
        ensure!(all.samples > 0, "`perf` recorded no samples");
        fs::write(to, all.svg(title)).with_context(|| to.display().to_string())
    }
}

/// A function, by way of those that called it.
#[derive(Default)]
struct Frame {
    samples: u32,
    owner: Owner,
    callees: BTreeMap<String, Frame>,
}

/// Whose code it is.
#[derive(Clone, Copy, Default)]
enum Owner {
    Drave,
    Openraft,
    Kernel,
    #[default]
    Other,
}

impl Owner {
    fn of(function: &str, file: &str) -> Owner {
        let name = function.trim_start_matches(['<', '&']);
        match name {
            _ if file.contains("kernel") => Owner::Kernel,
            _ if name.starts_with("drave") => Owner::Drave,
            _ if name.starts_with("openraft") => Owner::Openraft,
            _ => Owner::Other,
        }
    }

    fn color(self) -> &'static str {
        match self {
            Owner::Drave => "#8ec7e8",
            Owner::Openraft => "#b9a7e0",
            Owner::Kernel => "#f0b27a",
            Owner::Other => "#d5d8dc",
        }
    }
}

/// What the runtime and the language put between two functions that mean something.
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

const WIDTH: f64 = 1400.0;
const ROW: f64 = 17.0;
/// Of a letter of the text.
const LETTER: f64 = 6.2;
/// Narrower frames are left out.
const WIDTH_MIN: f64 = 3.0;

impl Frame {
    /// Adds up what `perf script` prints: the thread, then its functions, the innermost first.
    fn of(script: &str) -> Frame {
        let mut all = Frame::default();
        for sample in script.split("\n\n") {
            let mut lines = sample.trim_start_matches('\n').lines();
            let Some(thread) = lines.next() else {
                continue;
            };
            let functions: Vec<_> = lines.filter_map(function).collect();
            all.samples += 1;
            let mut frame = all.callee(thread.trim(), Owner::Other);
            for (name, owner) in functions.into_iter().rev() {
                frame = frame.callee(name, owner);
            }
        }
        all
    }

    /// Counts a sample of it.
    fn callee(&mut self, name: &str, owner: Owner) -> &mut Frame {
        let frame = self.callees.entry(name.to_owned()).or_default();
        frame.samples += 1;
        frame.owner = owner;
        frame
    }

    /// How many rows its callees take.
    fn depth(&self, scale: f64) -> usize {
        let shown = (self.callees.values()).filter(|it| f64::from(it.samples) * scale >= WIDTH_MIN);
        shown.map(|it| 1 + it.depth(scale)).max().unwrap_or(0)
    }

    fn svg(&self, title: &str) -> String {
        let scale = WIDTH / f64::from(self.samples);
        let height = ROW * (self.depth(scale) + 2) as f64;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
            <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
            <text x=\"4\" y=\"13\">{}: blue is drave, violet openraft, orange the kernel</text>\n",
            escape(title),
        );
        self.draw_callees(&mut svg, self.samples, scale, (0.0, ROW * 1.5));
        svg + "</svg>\n"
    }

    fn draw_callees(&self, svg: &mut String, all: u32, scale: f64, (mut x, y): (f64, f64)) {
        for (name, frame) in &self.callees {
            let width = f64::from(frame.samples) * scale;
            if width >= WIDTH_MIN {
                let letters = (width / LETTER) as usize;
                let shown: String = match letters {
                    ..4 => String::new(),
                    _ => name.chars().take(letters - 1).collect(),
                };
                let percent = 100.0 * f64::from(frame.samples) / f64::from(all);
                writeln!(
                    svg,
                    "<g><title>{} {percent:.1}%</title><rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{:.0}\" fill=\"{}\"/>\
                    <text x=\"{:.1}\" y=\"{:.1}\">{}</text></g>",
                    escape(name),
                    width - 0.5,
                    ROW - 1.0,
                    frame.owner.color(),
                    x + 2.0,
                    y + 12.0,
                    escape(&shown),
                )
                .expect("writing to a String cannot fail");
                frame.draw_callees(svg, all, scale, (x, y + ROW));
            }
            x += width;
        }
    }
}

/// The function in a line like `  55d0c3 name (file)`, unless it says nothing.
fn function(line: &str) -> Option<(&str, Owner)> {
    let (_, rest) = line.trim_start().split_once(' ')?;
    let (name, file) = rest.rsplit_once(" (").unwrap_or((rest, ""));
    let plain = name.trim_start_matches(['<', '&']);
    let is_plumbing = PLUMBING.iter().any(|start| plain.starts_with(start));
    let name = name.trim_end_matches("::{{closure}}");
    (!is_plumbing).then(|| (name, Owner::of(name, file)))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
