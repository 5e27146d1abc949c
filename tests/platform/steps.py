"""Runs one step. tests/platform/run has prepared its files and its namespaces."""

import sys

import cpus
import file_systems
import release_files

STEPS = {
    "x86-64": cpus.x86_64_needs_no_pclmulqdq_but_uses_it,
    "aarch64": cpus.arm_survives_kills_and_exchanges_data_with_x86_64,
    "libraries": release_files.the_tarball_runs_three_brokers_on_glibc_2_34_alone,
    "dist": release_files.each_architecture_has_three_files_with_checksums_and_licenses,
    "xfs": file_systems.the_scrubber_reads_sectors_of_16_kib,
    "btrfs": file_systems.a_full_btrfs_disk_recovers_after_a_deletion,
}

STEPS[sys.argv[1]]()
