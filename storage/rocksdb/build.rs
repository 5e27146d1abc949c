//! Compiles RocksDB from the sources in librocksdb-sys as a unity build, with many files per
//! translation unit, like RocksDB's own `make unity.a`. Only the hot files are fully optimized.
//!
//! All profiles, checkouts and feature sets that share a target directory share the library. It is
//! stored in `rocksdb-KEY` in that directory, where the key is a hash of all build inputs.
//!
//! `cargo install --git` does not read `.cargo/config.toml`. In that case librocksdb-sys compiles
//! RocksDB itself, and this script adds only what that build lacks.

mod sources;

use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Optimization level of the hot files and of drave's own source file.
const HOT_OPTIMIZATION: &str = "2";
/// Optimization of the other files. `-Og` compiles as fast as `-O0` and inlines trivial functions.
const COLD_OPTIMIZATION: &str = "g";

/// The definitions that RocksDB's `build_tools/build_detect_platform` produces on Linux.
const PLATFORM: &[&str] = &[
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "NDEBUG",
];

/// drave's addition to RocksDB.
const OWN_SOURCE: &str = "src/quiet_files.cc";

/// Replaces RocksDB's checksum files. If librocksdb-sys has compiled those too, the linker uses our
/// object, because it comes first.
const CHECKSUM_SOURCE: &str = "src/checksum.cc";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=sources.rs");
    println!("cargo:rerun-if-changed={OWN_SOURCE}");
    println!("cargo:rerun-if-changed={CHECKSUM_SOURCE}");
    println!("cargo:rerun-if-env-changed=CXX");
    println!("cargo:rerun-if-env-changed=CXXFLAGS");
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Err("drave is built for Linux only".into());
    }
    let crate_dir = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let mut own = compiler(&crate_dir, HOT_OPTIMIZATION)?;
    own.file(OWN_SOURCE).objects(checksum(&crate_dir)?);
    // librocksdb-sys checks the same variable to decide whether to compile.
    if env::var_os("ROCKSDB_LIB_DIR").is_some() {
        let library_dir = libraries(&crate_dir, &out_dir)?;
        println!("cargo:rustc-link-search=native={}", library_dir.display());
        // The linker keeps the first copy of each inline function, so the hot files come first.
        // librocksdb-sys links the library with the cold files.
        println!("cargo:rustc-link-lib=static:+whole-archive,-bundle=rocksdb_hot");
    }
    own.try_compile("drave_rocksdb")?;
    println!("cargo:rustc-link-search=native={}", out_dir.display());
    // No code refers to this library: it registers itself with RocksDB.
    println!("cargo:rustc-link-lib=static:+whole-archive=drave_rocksdb");
    Ok(())
}

/// The directory of the libraries, which are compiled if no build has done so before.
fn libraries(crate_dir: &Path, out_dir: &Path) -> Result<PathBuf, Box<dyn Error>> {
    // `out_dir` is TARGET_DIR/PROFILE/build/PACKAGE/HASH/out.
    let target_dir = out_dir.ancestors().nth(5).ok_or("OUT_DIR is too short")?;
    let list = fs::read_to_string(crate_dir.join("rocksdb_lib_sources.txt"))?;
    let units = sources::units(&list)?;
    let hot = compiler(crate_dir, HOT_OPTIMIZATION)?;
    let mut cold = compiler(crate_dir, COLD_OPTIMIZATION)?;
    cold.file(crate_dir.join("build_version.cc"));

    let mut key = DefaultHasher::new();
    (&units, crate_dir.file_name()).hash(&mut key);
    for build in [&hot, &cold] {
        let tool = build.try_get_compiler()?;
        (tool.path(), tool.args()).hash(&mut key);
    }
    let library_dir = target_dir.join(format!("rocksdb-{:016x}", key.finish()));
    fs::create_dir_all(&library_dir)?;
    for (name, build, units) in [
        ("rocksdb_hot", hot, &units.hot),
        ("rocksdb", cold, &units.cold),
    ] {
        let file = format!("lib{name}.a");
        if !library_dir.join(&file).exists() {
            compile(name, build, units, out_dir)?;
            // The rename is atomic, because another build may be compiling the same library.
            fs::rename(out_dir.join(&file), library_dir.join(&file))?;
        }
    }
    Ok(library_dir)
}

/// The C++ compiler with all flags set.
fn compiler(crate_dir: &Path, optimization: &str) -> Result<cc::Build, Box<dyn Error>> {
    let source_dir = crate_dir.join("rocksdb");
    let mut build = cc::Build::new();
    build
        .cpp(true)
        .std("c++20")
        .opt_level_str(optimization)
        .debug(false)
        .warnings(false)
        .cargo_metadata(false);
    build
        .include(source_dir.join("include"))
        .include(&source_dir)
        .include(crate_dir);
    build.flag("-include").flag("cstdint");
    for name in PLATFORM {
        build.define(name, None);
    }
    if env::var("CARGO_CFG_TARGET_ARCH")? == "x86_64" {
        build.flag("-msse4.2");
    }
    Ok(build)
}

/// Compiles CRC32c for the hardware. In software, it takes 63% of RocksDB's CPU time.
fn checksum(crate_dir: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut build = compiler(crate_dir, HOT_OPTIMIZATION)?;
    match env::var("CARGO_CFG_TARGET_ARCH")?.as_str() {
        "x86_64" => build.flag("-mpclmul"),
        "aarch64" => build.flag("-march=armv8-a+crc+crypto"),
        _ => &mut build,
    };
    Ok(build.file(CHECKSUM_SOURCE).try_compile_intermediates()?)
}

fn compile(
    name: &str,
    mut build: cc::Build,
    units: &[String],
    out_dir: &Path,
) -> Result<(), Box<dyn Error>> {
    for (index, unit) in units.iter().enumerate() {
        let path = out_dir.join(format!("{name}{index}.cc"));
        fs::write(&path, unit)?;
        build.file(path);
    }
    Ok(build.try_compile(name)?)
}
