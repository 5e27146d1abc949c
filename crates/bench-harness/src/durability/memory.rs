//! Checks the manual's formula for the peak memory of a drave broker (`docs/DEPLOYING.md`).

use anyhow::ensure;

const MIB: u64 = 1 << 20;
/// The `memory.max.bytes` of the overload scenarios.
pub(super) const BUDGET_BYTES: u64 = 128 * MIB;
const FIXED_BYTES: u64 = 256 * MIB;
const REPLICA_BYTES: u64 = MIB / 4;

/// The most resident memory that a broker with this `memory.max.bytes` may use.
pub fn peak_bytes_max(budget_bytes: u64, replicas: u64) -> u64 {
    2 * budget_bytes + FIXED_BYTES + replicas * REPLICA_BYTES
}

/// The highest resident memory of a process so far; `None` once it has exited.
pub fn peak_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// Fails if the highest peak of any broker exceeds the formula, and adds the figures to `notes`.
pub(super) fn check(peak_bytes: u64, replicas: u64, notes: &mut Vec<String>) -> anyhow::Result<()> {
    let limit = peak_bytes_max(BUDGET_BYTES, replicas);
    let [peak_mib, limit_mib] = [peak_bytes, limit].map(|bytes| bytes / MIB);
    let note = format!("peak memory of a broker: {peak_mib} MiB (limit {limit_mib} MiB)");
    ensure!(peak_bytes <= limit, note);
    notes.push(note);
    Ok(())
}
