//! The sessions of the commands that test their login on this host. Two operators may deploy at the same moment.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::change::notes::LoginVerdict;
use crate::content_hash::ContentHash;
use crate::deploy::host::login::LoginSession;
use crate::deploy::messages::LoginSignal;

pub(crate) struct LoginSessions {
    start: Instant,
    by_manifest: Mutex<BTreeMap<ContentHash, LoginSession>>,
}

impl LoginSessions {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), by_manifest: Mutex::default() }
    }

    /// Also forgets the commands that have gone, except that of the version on trial.
    pub(crate) fn record(
        &self,
        manifest: ContentHash,
        signal: LoginSignal,
        account: Option<String>,
        in_verification: Option<ContentHash>,
    ) {
        let (mut all, now) = (self.by_manifest.lock(), self.start.elapsed());
        all.retain(|hash, session| session.is_present(now) || Some(*hash) == in_verification);
        let session = all.entry(manifest).or_default();
        session.record(signal, now);
        session.account = account;
    }

    /// The account of the command that deploys this version.
    pub(crate) fn account(&self, manifest: ContentHash) -> Option<String> {
        self.by_manifest.lock().get(&manifest)?.account.clone()
    }

    pub(crate) fn is_present(&self, manifest: ContentHash) -> bool {
        self.by_manifest.lock().get(&manifest).is_some_and(|session| session.is_present(self.start.elapsed()))
    }

    pub(crate) fn verdict(&self, manifest: ContentHash) -> LoginVerdict {
        self.by_manifest.lock().get(&manifest).unwrap_or(&LoginSession::default()).verdict(self.start.elapsed())
    }
}
