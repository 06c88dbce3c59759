//! Reads and writes the extended attributes that decide about access. Must not know what their values mean.
//!
//! The calls for descriptors refuse one with `O_PATH`. Its path in `/proc` leads to the entry itself, even to a link.

use std::fmt;
use std::os::fd::BorrowedFd;

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use rustix::io::Errno;

use crate::system::files::writers::link_to;

/// The kernel's limit.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// One such attribute. An empty value stands for a missing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecurityAttribute {
    Acl,
    DefaultAcl,
    Capabilities,
    Label,
}

impl SecurityAttribute {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Acl => "system.posix_acl_access",
            Self::DefaultAcl => "system.posix_acl_default",
            Self::Capabilities => "security.capability",
            Self::Label => "security.selinux",
        }
    }

    pub fn read(self, entry: BorrowedFd<'_>) -> Result<Vec<u8>, Errno> {
        let mut value = vec![0; VALUE_BYTES_MAX];
        match getxattr(link_to(&entry), self.name(), &mut value[..]) {
            Err(Errno::NODATA) => Ok(Vec::new()),
            length => Ok(value[..length?].to_vec()),
        }
    }

    pub fn write(self, entry: BorrowedFd<'_>, value: &[u8]) -> Result<(), Errno> {
        if !value.is_empty() {
            return setxattr(link_to(&entry), self.name(), value, XattrFlags::empty());
        }
        match removexattr(link_to(&entry), self.name()) {
            Err(Errno::NODATA) => Ok(()),
            result => result,
        }
    }
}

impl fmt::Display for SecurityAttribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Acl => "ACL",
            Self::DefaultAcl => "default ACL",
            Self::Capabilities => "capabilities",
            Self::Label => "SELinux label",
        })
    }
}
