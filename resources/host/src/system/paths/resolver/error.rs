//! Why a path cannot be opened, and the message for a link that is not followed.

use std::io;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Fault, PathProblem};
use rustix::fs::FileType;
use rustix::io::Errno;

use crate::shell::quoted_if_needed;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error(transparent)]
    Os(#[from] Errno),
    #[error(transparent)]
    Untrusted(#[from] Box<UntrustedLink>),
}

impl ResolveError {
    /// Whether the path or one of its directories does not exist.
    pub const fn is_missing(&self) -> bool {
        matches!(self, Self::Os(Errno::NOENT | Errno::NOTDIR))
    }
}

impl PathProblem for ResolveError {
    fn is_not_found(&self) -> bool {
        *self == Self::Os(Errno::NOENT)
    }
}

impl From<ResolveError> for io::Error {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::Os(error) => error.into(),
            ResolveError::Untrusted(link) => Self::other(*link),
        }
    }
}

/// A symbolic link that belongs neither to a trusted user nor to the owner of its target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}. mgmt does not follow such a link: remove it or, if you want it followed, run `chown -h root {}` (or set \
     `owner: root` if the site declares it). Then apply again, or run `mgmt recheck`",
    self.description(),
    shown(&self.link)
)]
pub struct UntrustedLink {
    pub link: PathBuf,
    pub owner: u32,
    /// For a missing target, the last entry on the way to it.
    pub target: PathBuf,
    pub target_owner: u32,
    /// `None` if the target is missing.
    pub target_type: Option<FileType>,
}

impl UntrustedLink {
    /// The link behind an error that has passed through [`io::Error`].
    pub fn behind(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// The link, its target and their owners, without a remedy.
    pub fn description(&self) -> String {
        let user = |uid: u32| local_user_name(uid).unwrap_or_else(|| format!("UID {uid}"));
        let link = shown(&self.link);
        let owner = user(self.owner);
        let target = shown(&self.target);
        let target_owner = user(self.target_owner);
        let relation = if self.target_type.is_some() { "leads to" } else { "leads to a missing path in" };
        format!("{link} is a symbolic link owned by {owner}, and {relation} {target}, which is owned by {target_owner}")
    }

    /// The fault of a resource that has changed nothing, because `path` leads through the link.
    pub fn fault(&self, path: &Path) -> Fault {
        Fault::path("reach", path, self.to_string()).untouched()
    }
}

/// The other user has chosen these names, and the operator may paste them into a shell.
fn shown(path: &Path) -> String {
    quoted_if_needed(&path.to_string_lossy().replace(char::is_control, "?"))
}

/// The name of a user in `/etc/passwd`. A directory service is not asked, because that could block a worker.
fn local_user_name(uid: u32) -> Option<String> {
    let (text, uid) = (std::fs::read("/etc/passwd").ok()?, uid.to_string());
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().find(|line| line.split(':').nth(2) == Some(&uid))?;
    line.split(':').next().map(str::to_owned)
}
