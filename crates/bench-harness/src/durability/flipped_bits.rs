//! Flips bits in the files of local brokers, and reports how the brokers react.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::testbed::{FlippedBit, Testbed};

impl Testbed<'_> {
    /// Flips one bit in each of up to three files of a stopped broker.
    pub(super) fn flip_bits(&mut self, id: u32) -> anyhow::Result<()> {
        let (data, mut files) = (self.local()?.data_dir(id).to_owned(), Vec::new());
        list(&data, &mut files).context("cannot list the broker's data files")?;
        files.sort();
        files.shuffle(&mut self.rng);
        for path in files.iter().take(3) {
            let mut bytes = std::fs::read(path)?;
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8u32);
            std::fs::write(path, bytes).with_context(|| format!("{}", path.display()))?;
            let name = path.strip_prefix(&data).unwrap_or(path);
            self.flipped.push(FlippedBit {
                broker: id,
                file: name.to_owned(),
                at,
                log_bytes: self.driver.local()?.log(id).len(),
            });
        }
        Ok(())
    }

    /// Restarts the brokers that exited because they detected a flipped bit late, while too few
    /// other brokers were up to repair it. Returns whether any was restarted. Each bit is detected
    /// only once.
    pub(super) fn restart_corrupted(&mut self) -> anyhow::Result<bool> {
        let mut has_corruption = false;
        for id in self.driver.local()?.ids() {
            let may_be_corrupt = self.flipped.iter().any(|bit| bit.broker == id);
            if may_be_corrupt && let Some(why) = self.driver.local()?.exit_reason(id) {
                self.notes.push(format!(
                    "broker {id} detected corruption while another broker was down, {why}"
                ));
                self.driver.local()?.start_process(id)?;
                has_corruption = true;
            }
        }
        Ok(has_corruption)
    }

    /// Adds a note for each flipped bit, with the broker's log line about the file.
    pub(super) fn note_flipped_bits(&mut self) -> anyhow::Result<()> {
        for bit in std::mem::take(&mut self.flipped) {
            let (broker, file, at) = (bit.broker, bit.file.display(), bit.at);
            let logged = match bit.log_line(&self.driver.local()?.log(broker)) {
                Some(line) => format!("the broker logged: {line}"),
                None => "the broker logged nothing about it".to_owned(),
            };
            self.notes.push(format!(
                "broker {broker}: a bit was flipped in {file} at byte {at}; {logged}"
            ));
        }
        Ok(())
    }
}

impl FlippedBit {
    /// Finds the first line about the file that the broker logged after the bit was flipped.
    fn log_line(&self, log: &str) -> Option<String> {
        let name = self.file.file_name()?.to_string_lossy().into_owned();
        let since = log.get(self.log_bytes..)?;
        let line = since.lines().find(|line| line.contains(&name))?;
        Some(line.trim().to_owned())
    }
}

/// Lists all non-empty files in a folder and its subfolders.
fn list(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            list(&entry.path(), files)?;
        } else if metadata.is_file() && metadata.len() > 0 {
            files.push(entry.path());
        }
    }
    Ok(())
}
