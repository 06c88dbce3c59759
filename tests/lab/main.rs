//! Tests of the real program on machines with faults: power cuts, full and read-only disks, floods of events, contested
//! files, kills, missing permissions, failing commands, signals, and an empty root. Also meshes of real processes on
//! networks that fail, and hosts with systemd.
//!
//! Run them as root: `cargo test --test lab -- --test-threads=200`. A test fails if the machine lacks what it needs.
//! The number of threads does not set the load, because each test first waits for [`tools::slots`]. `MGMT_SLOW=1`
//! selects the full form of the tests that have a short one.
#![expect(clippy::disallowed_methods, reason = "real processes use the real clock, and so do tests that wait for them")]

/// Begins every test: fails it if the machine lacks a requirement, and takes its share of the processors until its end.
macro_rules! needs {
    ($share:expr $(, $need:expr)* $(,)?) => {
        fn here() {}
        $crate::tools::requirements::require(&[$($need),*]);
        let _slots = $crate::tools::slots::TakenSlots::take(std::any::type_name_of_val(&here), $share);
    };
}

mod tools;

mod accounts;
mod agent_growth;
mod ansible;
mod batch_runs;
mod bootstrap;
mod busy_host;
mod debian_releases;
mod deploys;
mod directory_accounts;
mod empty_root;
mod endurance;
mod etcd;
mod event_floods;
mod exchange;
mod exchange_faults;
mod exchange_malicious_host;
mod exchange_many_hosts;
mod failing_commands;
mod file_power_cuts;
mod file_security;
mod file_systems;
mod fleet;
mod full_disks;
mod git_clones;
mod hostile_peers;
mod in_effect;
mod installation;
mod isolated_commands;
mod killed_writes;
mod laws;
mod leaving;
mod life;
mod linearizability;
mod log_power_cuts;
mod master_disks;
mod masters;
mod mesh_addresses;
mod mesh_forming;
mod needrestart;
mod one_server;
mod origins;
mod other_programs;
mod package_stories;
mod packages;
mod page;
mod partitions;
mod patroni;
mod permissions;
mod plans_of_examples;
mod playbook_order;
mod profiles;
mod pruning;
mod puppet;
mod quorum_loss;
mod reboots;
mod rolling_upgrade;
mod safeguards;
mod script_kinds;
mod semaphores;
mod server_build;
mod services;
mod services_together;
mod signals;
mod site_tools;
mod sites;
mod ssh;
mod sshd;
mod stored_state;
mod systemd_client;
mod tutorial;
mod unmounted_disks;
mod waits;
mod whole_server;
mod yield_to;
