//! Tests of the real program on machines with faults: power cuts, full and read-only disks, floods of events, contested
//! files, kills, missing permissions, failing commands, signals, and an empty root. Also meshes of real processes on
//! networks that fail.
//!
//! They need root, because they mount file systems. `MGMT_LAB=1 cargo test --test lab` runs what the machine supports,
//! and lists the rest. With `MGMT_LAB=require` a missing tool is a failure. Without `MGMT_LAB` all tests are skipped.
#![expect(clippy::unwrap_used, reason = "only tests use these helpers")]
#![expect(clippy::disallowed_methods, reason = "real processes use the real clock, and so do tests that wait for them")]

/// Skips the test if the machine does not have what it needs.
macro_rules! needs {
    ($($need:expr),* $(,)?) => {
        fn here() {}
        if !$crate::tools::requirements::has(std::any::type_name_of_val(&here), &[$($need),*]) {
            return;
        }
    };
}

#[path = "../mesh_support/mod.rs"]
mod mesh_support;
mod tools;

mod accounts;
mod agent_growth;
mod bootstrap;
mod cron;
mod deploys;
mod empty_root;
mod endurance;
mod event_floods;
mod exchange;
mod exchange_faults;
mod exchange_malicious_host;
mod exchange_many_hosts;
mod failing_commands;
mod file_power_cuts;
mod file_systems;
mod fleet;
mod full_disks;
mod hostile_peers;
mod installation;
mod isolated_commands;
mod killed_writes;
mod leaving;
mod linearizability;
mod log_power_cuts;
mod master_disks;
mod masters;
mod mesh_addresses;
mod mesh_forming;
mod packages;
mod page;
mod partitions;
mod permissions;
mod puppet;
mod quorum_loss;
mod rolling_upgrade;
mod safeguards;
mod semaphores;
mod services;
mod services_together;
mod signals;
mod site_tools;
mod sites;
mod systemd_client;
mod whole_server;
