//! Lists the folders of `library`, so that the program contains them.

#![allow(clippy::print_stdout, reason = "Cargo reads it")]

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

/// Adds the files that a script loads with lines such as `include ufw`, and those that these load.
fn add_included(script: &str, files: &mut BTreeSet<String>) -> std::io::Result<()> {
    for line in fs::read_to_string(Path::new("library").join(script))?.lines() {
        if let Some(file) = line.strip_prefix("include ").map(|name| format!("{name}.sh"))
            && files.insert(file.clone())
        {
            add_included(&file, files)?;
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=library");
    let mut entries = Vec::new();
    for folder in fs::read_dir("library")? {
        let folder = folder?;
        if folder.file_type()?.is_dir() {
            let name = folder.file_name().display().to_string();
            let text = |path: &str| format!("include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/library/{path}\"))");
            let [manifest, run] = ["kind.yaml", "run"].map(|file| text(&format!("{name}/{file}")));
            let mut files = BTreeSet::new();
            add_included(&format!("{name}/run"), &mut files)?;
            let included = Vec::from_iter(files.iter().map(|file| format!("({file:?}, {})", text(file)))).join(",");
            entries.push(format!(
                "LibraryKind {{ name: {name:?}, manifest: {manifest}, run: {run}, included: &[{included}] }},"
            ));
        }
    }
    entries.sort();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("library.rs"), format!("&[{}]", entries.concat()))?)
}
