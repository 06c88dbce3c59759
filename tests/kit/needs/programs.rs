//! The programs that tests may need beyond Rust, a C compiler, git and a minimal Debian.

/// Each program, with the Debian package that has it.
pub(crate) const PROGRAMS: &[(&str, &str)] = &[
    ("age", "age"),
    ("dbus-daemon", "dbus-daemon"),
    ("dot", "graphviz"),
    ("python3", "python3"),
    ("script", "bsdutils"),
    ("ssh-agent", "openssh-client"),
    ("ssh-keygen", "openssh-client"),
    ("strace", "strace"),
    ("systemd-analyze", "systemd"),
    ("xz", "xz-utils"),
    ("zstd", "zstd"),
];
