//! The password for sudo. It is asked for once in a run, and only when a host wants it.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use mgmt_site::document;

use super::{questions, terminal};

#[derive(Clone)]
pub(crate) struct SudoPassword {
    file: Option<PathBuf>,
    known: Arc<OnceLock<Result<String, String>>>,
}

impl SudoPassword {
    /// Without a file, the terminal is asked.
    pub(crate) fn new(file: Option<PathBuf>) -> Self {
        Self { file, known: Arc::default() }
    }

    pub(super) fn is_at_hand(&self) -> bool {
        self.file.is_some() || terminal::open().is_ok()
    }

    pub(super) fn get(&self) -> Result<String, String> {
        let read = || match &self.file {
            Some(file) => document::read_text(file)
                .map(|text| text.lines().next().unwrap_or_default().to_owned())
                .map_err(|problem| format!("sudo needs a password: {}: {}", file.display(), problem.message)),
            None => {
                let _turn = questions::wait_for_turn();
                terminal::ask_secret("Password for sudo on the hosts")
                    .map_err(|_| "sudo needs a password, and there is no terminal: use --sudo-password-file".to_owned())
            }
        };
        self.known.get_or_init(read).clone()
    }
}
