//! The error of a walk through a tree. Such walks use `openat2`, and so are the only operations that need Linux 5.6.

use std::fmt;

use rustix::io::Errno;

/// An error of the kernel, whose message explains a missing `openat2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TreeError(pub(crate) Errno);

impl From<Errno> for TreeError {
    fn from(error: Errno) -> Self {
        Self(error)
    }
}

impl fmt::Display for TreeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Errno::NOSYS => f.write_str(
                "this needs Linux 5.6 or later, for the system call openat2: upgrade the kernel, or allow the call in \
                 the container",
            ),
            error => error.fmt(f),
        }
    }
}
