//! Fuzz targets: one function for each decoder, which also checks its result. It returns or panics.
//!
//! The same functions run under libFuzzer (the package in this folder) and in `tests/program/fuzz_corpora.rs`, where ordinary
//! tests replay the corpora. Random bytes hardly ever have a correct checksum, so each function reads its input twice:
//! unchanged, and with corrected checksums.

pub mod access;
pub mod archives;
pub mod credentials;
pub mod crontabs;
pub mod deploys;
pub mod etcd;
pub mod exchange;
pub mod expressions;
pub mod host_files;
pub mod ini_files;
pub mod kinds;
pub mod log_files;
pub mod messages;
pub mod store;
pub mod store_model;
pub mod yaml;

/// A decoder with the checks of its result.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name of the target and of its corpus folder.
    pub name: &'static str,
    /// Decodes these bytes, and panics if a check fails.
    pub check: fn(&[u8]),
    /// Prepares the decoding of these bytes, and returns a function that only decodes. The memory of that function can
    /// then be measured.
    pub read: fn(&[u8]) -> Box<dyn FnOnce()>,
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target { name: "wire_request", check: messages::wire_request, read: messages::read_request },
    Target { name: "wire_answer", check: messages::wire_answer, read: messages::read_answer },
    Target { name: "wire_meta", check: messages::wire_meta, read: messages::read_meta },
    Target { name: "wire_membership", check: messages::wire_membership, read: messages::read_membership },
    Target { name: "identity", check: messages::identity, read: messages::read_identity },
    Target { name: "record", check: messages::record, read: messages::read_record },
    Target { name: "journal", check: log_files::journal, read: log_files::read_journal },
    Target { name: "snapshot_file", check: log_files::snapshot_file, read: log_files::read_snapshot_file },
    Target { name: "store_request", check: store::request, read: store::read_request },
    Target { name: "store_command", check: store::command, read: store::read_command },
    Target { name: "store_outcome", check: store::outcome, read: store::read_outcome },
    Target { name: "store_snapshot", check: store::snapshot, read: store::read_snapshot },
    Target { name: "store_keyspace", check: store_model::keyspace, read: store_model::read_keyspace },
    Target { name: "key", check: store::key, read: store::read_key },
    Target { name: "host_name", check: store::host_name, read: store::read_host_name },
    Target { name: "certificates", check: credentials::certificates, read: credentials::read_certificates },
    Target { name: "tokens", check: credentials::tokens, read: credentials::read_tokens },
    Target { name: "export", check: exchange::export, read: exchange::read_export },
    Target { name: "collected", check: exchange::collected, read: exchange::read_collected },
    Target { name: "expression", check: expressions::expression, read: expressions::read_expression },
    Target { name: "archive", check: archives::archive, read: archives::read_archive },
    Target { name: "ini", check: ini_files::ini, read: ini_files::read_ini },
    Target { name: "crontab", check: crontabs::crontab, read: crontabs::read_crontab },
    Target { name: "yaml", check: yaml::yaml, read: yaml::read_yaml },
    Target { name: "deploy", check: deploys::deploy, read: deploys::read_deploy },
    Target { name: "kind_manifest", check: kinds::manifest, read: |bytes| kinds::read_start(kinds::manifest, bytes) },
    Target { name: "kind_answer", check: kinds::answer, read: |bytes| kinds::read_start(kinds::answer, bytes) },
    Target { name: "package_sources", check: kinds::sources, read: |bytes| kinds::read_start(kinds::sources, bytes) },
    Target { name: "package_keys", check: kinds::keys, read: |bytes| kinds::read_start(kinds::keys, bytes) },
    Target { name: "acl", check: kinds::acl, read: |bytes| kinds::read_start(kinds::acl, bytes) },
    Target { name: "sudoers", check: access::sudoers, read: |bytes| kinds::read_start(access::sudoers, bytes) },
    Target { name: "sshd_config", check: access::sshd, read: |bytes| kinds::read_start(access::sshd, bytes) },
    Target {
        name: "proc_files",
        check: host_files::proc_files,
        read: |bytes| kinds::read_start(host_files::proc_files, bytes),
    },
    Target {
        name: "fanotify",
        check: host_files::fanotify,
        read: |bytes| kinds::read_start(host_files::fanotify, bytes),
    },
    Target {
        name: "references",
        check: host_files::references,
        read: |bytes| kinds::read_start(host_files::references, bytes),
    },
    Target { name: "etcd_frames", check: etcd::frames, read: |bytes| kinds::read_start(etcd::frames, bytes) },
    Target { name: "etcd_grpc", check: etcd::grpc, read: |bytes| kinds::read_start(etcd::grpc, bytes) },
    Target { name: "etcd_json", check: etcd::json, read: |bytes| kinds::read_start(etcd::json, bytes) },
];
