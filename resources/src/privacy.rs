//! What the graph knows about the secrets in the file of a resource.

use std::fmt;
use std::sync::Arc;

/// The secrets that one resource writes into its file.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct WrittenSecrets(Arc<[String]>);

impl WrittenSecrets {
    /// `texts` is empty if the secrets cannot be told from the rest, as after a filter has encoded them.
    pub fn new(texts: impl IntoIterator<Item = String>) -> Self {
        Self(texts.into_iter().collect())
    }

    pub(crate) fn are_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether the contents have each secret.
    pub(crate) fn found_in<'a>(&'a self, contents: &'a [u8]) -> impl Iterator<Item = bool> + 'a {
        self.0.iter().map(|text| memchr::memmem::find(contents, text.as_bytes()).is_some())
    }
}

impl fmt::Debug for WrittenSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WrittenSecrets")
    }
}

/// Decides whether all users may read the file of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FilePrivacy {
    pub secrets: Option<WrittenSecrets>,
    /// Whether another resource writes a secret into the file.
    pub has_other_secrets: bool,
    /// Whether another resource declares who may read the file.
    pub is_mode_declared: bool,
}

impl FilePrivacy {
    pub const NONE: Self = Self { secrets: None, has_other_secrets: false, is_mode_declared: false };
}

/// The paths for which the mode of a resource says whether all users may read them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum DeclaredMode {
    #[default]
    None,
    OwnPath,
    /// Also all paths below it.
    Members,
}
