//! The libFuzzer driver. `MGMT_FUZZ_TARGET` selects the target, because libFuzzer owns the command line. Without that
//! variable, the driver lists all targets.

#![no_main]

use std::sync::LazyLock;

use targets::{TARGETS, Target};

static SELECTED: LazyLock<Target> = LazyLock::new(|| {
    let Ok(name) = std::env::var("MGMT_FUZZ_TARGET") else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(0);
    };
    TARGETS.iter().copied().find(|target| target.name == name).unwrap_or_else(|| {
        eprintln!("there is no fuzz target '{name}': tests/fuzz/targets.rs lists them");
        std::process::exit(64)
    })
});

libfuzzer_sys::fuzz_target!(
    init: {
        LazyLock::force(&SELECTED);
    },
    |bytes: &[u8]| (SELECTED.check)(bytes)
);
