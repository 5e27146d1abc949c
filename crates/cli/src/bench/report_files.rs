//! Writes the report and the histories of `drave bench durability`.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use anyhow::Context;
use drave_bench::history_file::Saved;
use drave_bench_report::{Report, html};

/// The zstd level. Histories are mostly ascending numbers, which compress well.
const COMPRESSION_LEVEL: i32 = 3;

/// Renames an earlier run's report, which must not pass for that of a run that fails to start.
pub(super) fn retire_report(folder: &Path) {
    for name in ["report.json", "report.html"] {
        std::fs::rename(folder.join(name), folder.join(format!("previous-{name}"))).ok();
    }
}

pub(super) fn write_report(report: &Report, folder: &Path) -> anyhow::Result<()> {
    let json = folder.join("report.json");
    let file = File::create(&json).with_context(|| format!("{}", json.display()))?;
    let written = report.to_writer(&mut BufWriter::new(file));
    written.with_context(|| format!("{}", json.display()))?;
    let page = folder.join("report.html");
    std::fs::write(&page, html(report)).with_context(|| format!("{}", page.display()))
}

/// The file for a history. Unless it `replaces` that of an earlier run, which may be the only
/// evidence of a violation, it gets a number.
pub(super) fn history_path(folder: &Path, name: &str, replaces: bool) -> PathBuf {
    let mut path = folder.join(format!("histories/{name}.json.zst"));
    let mut number = 1;
    while !replaces && path.exists() {
        number += 1;
        path.set_file_name(format!("{name}.{number}.json.zst"));
    }
    path
}

pub(super) fn write_history(saved: &Saved, path: &Path) -> anyhow::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let file = BufWriter::new(File::create(path)?);
    let mut compressed = zstd::Encoder::new(file, COMPRESSION_LEVEL)?;
    saved.to_writer(&mut compressed)?;
    compressed.finish()?.into_inner()?.sync_all()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_replaces_that_of_an_earlier_run_only_on_request() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        std::fs::create_dir(folder.path().join("histories"))?;
        for (replaces, expected) in [(false, "a"), (false, "a.2"), (false, "a.3"), (true, "a")] {
            let path = history_path(folder.path(), "a", replaces);
            assert!(path.ends_with(format!("histories/{expected}.json.zst")));
            File::create(path)?;
        }
        Ok(())
    }
}
