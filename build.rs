//! Links the C++ runtime and the unwinder statically, so that the binary needs only glibc. If the
//! compiler has no static versions of them, the binary uses the shared ones.
//!
//! For `cargo install --git`, this script also finds the commit that `drave --version` prints.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The functions that Debian 12's static libraries call, and that glibc 2.34 lacks.
const COMPATIBILITY_SOURCE: &str = "src/glibc_compatibility.c";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={COMPATIBILITY_SOURCE}");
    if env::var("CARGO_CFG_TARGET_ENV")? == "gnu" {
        link_runtime_statically()?;
    }
    // Cargo marks its own checkouts with this file, and each has one commit for ever. In any other
    // checkout, each new commit would have to run this script and compile the library again.
    if Path::new(".cargo-ok").exists() {
        export_commit();
    }
    Ok(())
}

fn link_runtime_statically() -> Result<(), Box<dyn Error>> {
    let compiler = cc::Build::new().cpp(true).try_get_compiler()?;
    let find = |name: &str| {
        let path = output(
            compiler
                .to_command()
                .arg(format!("-print-file-name={name}")),
        )?;
        // The compiler repeats the name of a file that it cannot find.
        Path::new(&path).is_absolute().then_some(path)
    };
    let (Some(runtime), Some(unwinder)) = (find("libstdc++.a"), find("libgcc_eh.a")) else {
        return Ok(());
    };
    // rustc passes `-lstdc++ -lgcc_s`, which overrides the compiler's `-static-libstdc++` and
    // `-static-libgcc`. The linker finds these scripts before the shared libraries.
    let scripts = PathBuf::from(env::var("OUT_DIR")?);
    let unwinder = format!("\"{unwinder}\" -lgcc");
    let runtime = format!("\"{runtime}\" {unwinder}");
    fs::write(scripts.join("libstdc++.so"), format!("GROUP({runtime})"))?;
    fs::write(scripts.join("libgcc_s.so"), format!("GROUP({unwinder})"))?;
    println!("cargo:rustc-link-arg=-L{}", scripts.display());

    let mut build = cc::Build::new();
    build.file(COMPATIBILITY_SOURCE).opt_level(2);
    for object in build.try_compile_intermediates()? {
        println!("cargo:rustc-link-arg={}", object.display());
    }
    Ok(())
}

fn export_commit() {
    for (name, format) in [("BUILD_COMMIT", "%h"), ("BUILD_COMMIT_DATE", "%cs")] {
        let format = format!("--format={format}");
        let value = output(Command::new("git").args(["log", "-1", "--abbrev=12", &format]));
        if let (None, Some(value)) = (env::var_os(name), value) {
            println!("cargo:rustc-env={name}={value}");
        }
    }
}

/// Returns the trimmed output of a command, or `None` if it fails.
fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
