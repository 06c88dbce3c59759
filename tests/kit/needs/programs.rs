//! The programs that tests may need beyond Rust, a C compiler, git and a minimal Debian.

/// Each program, with the Debian package that has it.
pub(crate) const PROGRAMS: &[(&str, &str)] = &[
    ("age", "age"),
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("promtool", "prometheus"),
    ("script", "bsdutils"),
    ("ssh-keygen", "openssh-client"),
    ("strace", "strace"),
    ("xz", "xz-utils"),
    ("zstd", "zstd"),
];
