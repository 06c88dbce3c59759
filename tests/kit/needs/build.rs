//! Looks for the programs that tests need, and tells Cargo when to look again.

mod programs;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

fn main() {
    println!("cargo::rerun-if-env-changed=PATH");
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Cargo counts a path that does not exist as changed, on every run.
    let directories: Vec<_> = std::env::split_paths(&path).filter(|one| one.is_absolute() && one.is_dir()).collect();
    let mut missing = Vec::new();
    for (program, _) in programs::PROGRAMS {
        match directories.iter().map(|directory| directory.join(program)).find(|file| is_executable(file)) {
            Some(file) => println!("cargo::rerun-if-changed={}", file.display()),
            None => missing.push(*program),
        }
    }
    if !missing.is_empty() {
        let output = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets it"));
        // Cargo looks at everything below a directory, so one that holds the build changes with every build.
        for directory in directories.iter().filter(|directory| !output.starts_with(directory)) {
            println!("cargo::rerun-if-changed={}", directory.display());
        }
    }
    println!("cargo::rustc-env=MISSING_PROGRAMS={}", missing.join(" "));
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}
