//! `cargo run` and `cargo test` share one build.

use std::collections::BTreeSet;
use std::process::Command;

/// Each package with its features, when Cargo follows these kinds of dependencies.
fn packages(edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix", "none", "--format", "{p} {f}", "--edges", edges])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn tests_enable_no_further_feature_of_what_the_program_uses() {
    let built_twice = &packages("normal,build") - &packages("normal,build,dev");
    assert!(built_twice.is_empty(), "a dev-dependency adds features to {built_twice:?}: enable them in tests/kit too");
}
