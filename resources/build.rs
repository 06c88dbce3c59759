//! Lists the folders of `library`, so that the program contains them.

#![allow(clippy::print_stdout, reason = "Cargo reads it")]

use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=library");
    let mut entries = Vec::new();
    for folder in fs::read_dir("library")? {
        let folder = folder?;
        if folder.file_type()?.is_dir() {
            let name = folder.file_name().display().to_string();
            let [manifest, run] = ["kind.yaml", "run"]
                .map(|file| format!("include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/library/{name}/{file}\"))"));
            entries.push(format!("LibraryKind {{ name: {name:?}, manifest: {manifest}, run: {run} }},"));
        }
    }
    entries.sort();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("library.rs"), format!("&[{}]", entries.concat()))?)
}
