//! The key of a source: where it comes from, and which keys of that file are trusted.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::packages::model::Provider;
use mgmt_host::system::packages::scratch_directory;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::paths::resolver;

use crate::kind::{ParamProblem, Params};
use crate::kinds::download::remote_file::RemoteFile;
use crate::kinds::pkg::source::openpgp::parse_keys;

/// The key ring of Debian's archive has a twentieth of this.
const BYTES_MAX: u64 = 2 << 20;

#[derive(Debug, PartialEq)]
pub(super) struct SigningKey {
    origin: KeyOrigin,
    /// Empty: all keys are trusted.
    fingerprints: Vec<String>,
    provider: Provider,
}

#[derive(Debug, PartialEq)]
enum KeyOrigin {
    Inline(String),
    File(PathBuf),
    Url(RemoteFile),
}

impl SigningKey {
    pub(super) fn parse(params: &mut Params, provider: Provider) -> Result<Option<Self>, ParamProblem> {
        let problem = |field, message: &str| Err(ParamProblem::new(field, message));
        let fingerprints: Vec<_> =
            params.texts("fingerprint").iter().map(|text| text.replace(' ', "").to_ascii_uppercase()).collect();
        if !fingerprints.iter().all(|text| matches!(text.len(), 40 | 64) && text.chars().all(|c| c.is_ascii_hexdigit()))
        {
            return problem(
                "fingerprint",
                "needs all 40 or 64 hexadecimal digits, as `gpg --show-keys FILE` prints them",
            );
        }
        let origin = match ["key", "key_file", "key_url"].map(|field| params.non_empty_text(field)) {
            [None, None, None] if fingerprints.is_empty() => return Ok(None),
            [None, None, None] => return problem("fingerprint", "needs a key: give key, key_file or key_url"),
            [Some(text), None, None] => KeyOrigin::Inline(text),
            [None, Some(path), None] => KeyOrigin::File(normalize_path(Path::new(&path))),
            [None, None, Some(_)] if fingerprints.is_empty() => {
                return problem("fingerprint", "is required with key_url, because the key decides what runs as root");
            }
            [None, None, Some(url)] => {
                KeyOrigin::Url(RemoteFile::parse(&url).map_err(|why| ParamProblem::new("key_url", why))?)
            }
            _ => return problem("", "give only one of key, key_file and key_url"),
        };
        let key = Self { origin, fingerprints, provider };
        if let KeyOrigin::Inline(text) = &key.origin {
            key.select(text.as_bytes()).map_err(|why| ParamProblem::new("key", why))?;
        }
        Ok(Some(key))
    }

    pub(super) fn file(&self) -> Option<&Path> {
        if let KeyOrigin::File(path) = &self.origin { Some(path) } else { None }
    }

    pub(super) fn needs_tls(&self) -> bool {
        matches!(&self.origin, KeyOrigin::Url(file) if file.is_secure())
    }

    /// Those of the trusted keys.
    pub(super) fn fingerprints(&self) -> Result<BTreeSet<String>, Fault> {
        Ok(match self.local_contents(None)? {
            Some(file) => parse_keys(&file).map_err(Fault::new)?.into_iter().map(|key| key.fingerprint).collect(),
            None => self.fingerprints.iter().cloned().collect(),
        })
    }

    /// The file for the tool, if that is known without a download. `installed` is the one that the host has.
    pub(super) fn local_contents(&self, installed: Option<&[u8]>) -> Result<Option<Vec<u8>>, Fault> {
        match &self.origin {
            KeyOrigin::Inline(text) => self.select(text.as_bytes()).map(Some).map_err(Fault::new),
            KeyOrigin::File(path) => self.read(path, "key_file").map(Some),
            KeyOrigin::Url(_) => Ok(installed.and_then(|file| self.select(file).ok())),
        }
    }

    /// The file for the tool, from its origin.
    pub(super) async fn fetch(&self, stop: &StopSignal) -> Result<Vec<u8>, Fault> {
        let KeyOrigin::Url(file) = &self.origin else {
            return self.local_contents(None).map(Option::unwrap_or_default);
        };
        let scratch = scratch_directory(0o700)?;
        let path = scratch.path().join("key");
        file.fetch(&path, BYTES_MAX, stop).await?;
        self.read(&path, "key_url")
    }

    fn read(&self, path: &Path, field: &str) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        let read = resolver::open_file(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| Fault::path("read", path, error))? as u64 > BYTES_MAX {
            return Err(Fault::path("read", path, "it is too large for a key"));
        }
        self.select(&bytes).map_err(|why| Fault::new(format!("the file at {field} {why}")))
    }

    /// The trusted keys of a file, in the form that the tool reads.
    fn select(&self, file: &[u8]) -> Result<Vec<u8>, String> {
        let mut keys = parse_keys(file)?;
        let found: Vec<_> = keys.iter().map(|key| key.fingerprint.clone()).collect();
        if let Some(missing) = self.fingerprints.iter().find(|wanted| !found.contains(wanted)) {
            let found = found.join(", ");
            return Err(format!(
                "has no key with the fingerprint {missing}, only {found}: confirm the fingerprint with the vendor"
            ));
        }
        keys.retain(|key| self.fingerprints.is_empty() || self.fingerprints.contains(&key.fingerprint));
        Ok(keys
            .into_iter()
            .flat_map(|key| if self.provider == Provider::Dnf { key.armored().into_bytes() } else { key.packets })
            .collect())
    }
}
