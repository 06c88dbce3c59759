//! Secret files: value files in the format of the tool `age`, encrypted for SSH keys. The only module that uses its library.
//!
//! The header of a file also lists the names of its values, in a stanza that other programs ignore. So a host that
//! cannot open the file knows which values have to wait. It also tells, without any private key, which keys can open the file.

pub mod merge;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::armor::{ArmoredReader, ArmoredWriter, Format};
use age::{DecryptError, Decryptor, EncryptError, Encryptor, Identity, Recipient};
use age_core::format::{FileKey, Stanza};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use mgmt_host::system::paths::RealPaths;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::document::{self, YamlNode, YamlValue};
use crate::site_files::SiteFile;

/// The tag of the stanza with the names.
const NAMES_TAG: &str = "mgmt-values";
/// The tag of the stanza with the tags of keys of age. Unlike those of SSH keys, their own stanzas do not tell them.
const AGE_KEYS_TAG: &str = "mgmt-age-keys";

/// Whether a value file is a secret.
pub fn is_secret_file(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "age")
}

/// Why a secret cannot be read or written. No message contains any of it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SecretError {
    /// It is encrypted for other keys.
    #[error("it is encrypted for other keys")]
    NoKey {
        /// The names of its values, if the file lists them.
        names: Option<Vec<String>>,
    },
    /// It is no file of `age`, or not a whole one.
    #[error("it is not encrypted with age, or it is damaged")]
    Damaged,
    /// Git has written two versions into it.
    #[error("it has the conflict markers of a merge")]
    Conflict,
    /// The plain text is no value file.
    #[error("{0}")]
    NotValues(String),
    /// The library has refused.
    #[error("cannot encrypt it: {0}")]
    Encrypt(String),
}

impl SecretError {
    /// What to do about a file that cannot be opened.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Conflict => "let git merge it with `mgmt secret merge`: see `mgmt explain secrets`",
            _ => "restore it from git or from a backup",
        }
    }
}

/// The plain text that a secret file is about to get.
#[derive(Clone)]
pub struct DraftSecret {
    /// Its path, without symbolic links.
    pub path: PathBuf,
    /// The text.
    pub plain: Vec<u8>,
}

impl DraftSecret {
    pub(crate) fn is_for(&self, path: &Path) -> bool {
        RealPaths::default().of_target(path) == self.path
    }
}

impl fmt::Debug for DraftSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

/// The last result for each secret file of a site, with a hash of the file and of the host's key.
#[derive(Default)]
pub(crate) struct OpenedSecrets(Mutex<HashMap<PathBuf, OpenedSecret>>);

type OpenedSecret = ([u8; 32], Result<Arc<SiteFile>, SecretError>);

impl OpenedSecrets {
    /// As [`decrypt`], but only once while the bytes are the same. A site is always read with the same `operator`.
    pub(crate) fn open(
        &self,
        path: &Path,
        bytes: &[u8],
        host_key: Option<&str>,
        operator: &OperatorIdentities,
    ) -> Result<Arc<SiteFile>, SecretError> {
        let inputs = Sha256::new().chain_update(bytes).chain_update(host_key.unwrap_or_default()).finalize().into();
        let mut opened = self.0.lock();
        if opened.get(path).is_none_or(|(known, _)| *known != inputs) {
            let result = decrypt(bytes, host_key, operator).map(|plain| Arc::new(SiteFile::new(Ok(plain))));
            opened.insert(path.to_owned(), (inputs, result));
        }
        opened[path].1.clone()
    }
}

/// The private keys of the person who runs a command.
#[derive(Clone, Default)]
pub struct OperatorIdentities(Vec<Arc<dyn Identity + Send + Sync>>);

impl fmt::Debug for OperatorIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl OperatorIdentities {
    /// Adds other keys.
    pub fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Adds the keys in the text of a key file. `passphrase` is called if the key has one.
    ///
    /// # Errors
    /// Why the key cannot be used.
    pub fn add(&mut self, text: &str, passphrase: impl FnOnce() -> Option<String>) -> Result<(), &'static str> {
        let count = self.0.len();
        for key in text.lines().filter_map(|line| line.trim().parse::<age::x25519::Identity>().ok()) {
            self.0.push(Arc::new(key));
        }
        if self.0.len() > count {
            return Ok(());
        }
        let key = match age::ssh::Identity::from_buffer(format!("{}\n", text.trim()).as_bytes(), None) {
            Ok(age::ssh::Identity::Unencrypted(key)) => key,
            Ok(age::ssh::Identity::Encrypted(key)) => {
                let passphrase = passphrase().ok_or("it needs a passphrase, and there is no terminal to ask for it")?;
                key.decrypt(passphrase.into()).map_err(|_| "the passphrase is wrong")?
            }
            _ => return Err("it is not an ed25519, RSA or age private key"),
        };
        self.0.push(Arc::new(age::ssh::Identity::from(key)));
        Ok(())
    }
}

/// A public key that a secret is encrypted for.
#[derive(Clone)]
pub struct SecretRecipient {
    key: Arc<dyn Recipient>,
    is_ssh: bool,
    /// The start of its hash, as age writes it for an SSH key.
    pub tag: String,
}

impl SecretRecipient {
    /// Parses a line of an SSH `.pub` file, or a key that starts with `age1`.
    #[expect(deprecated, reason = "hosts have SSH keys, and no post-quantum ones")]
    pub fn parse(line: &str) -> Option<Self> {
        let (mut words, tag) =
            (line.split_whitespace(), |bytes: &[u8]| STANDARD_NO_PAD.encode(&Sha256::digest(bytes)[..4]));
        if let Ok(key) = line.parse::<age::ssh::Recipient>() {
            return Some(Self { key: Arc::new(key), is_ssh: true, tag: tag(&STANDARD.decode(words.nth(1)?).ok()?) });
        }
        let word = words.next()?;
        Some(Self {
            key: Arc::new(word.parse::<age::x25519::Recipient>().ok()?),
            is_ssh: false,
            tag: tag(word.as_bytes()),
        })
    }
}

/// The recipients of a file, as its header says.
pub struct SecretHeader {
    /// The tags of the keys.
    tags: BTreeSet<String>,
    /// The number of keys of age that the file has, and does not name.
    unnamed: usize,
    has_names: bool,
}

impl SecretHeader {
    /// # Errors
    /// It is no secret file.
    pub fn read(bytes: &[u8]) -> Result<Self, SecretError> {
        let (binary, mut header) =
            (without_armor(bytes)?, Self { tags: BTreeSet::new(), unnamed: 0, has_names: false });
        let mut named = 0;
        for line in String::from_utf8_lossy(&binary[..header_length(&binary)]).lines() {
            match &line.split(' ').collect::<Vec<_>>()[..] {
                ["->", "ssh-ed25519" | "ssh-rsa", tag, ..] => _ = header.tags.insert((*tag).to_owned()),
                ["->", "X25519", ..] => header.unnamed += 1,
                ["->", NAMES_TAG] => header.has_names = true,
                ["->", AGE_KEYS_TAG, tags @ ..] => {
                    named += tags.len();
                    header.tags.extend(tags.iter().map(|tag| (*tag).to_owned()));
                }
                _ => {}
            }
        }
        Ok(Self { unnamed: header.unnamed.saturating_sub(named), ..header })
    }

    /// Whether this key is certainly not among them.
    pub fn lacks(&self, key: &SecretRecipient) -> bool {
        !self.tags.contains(&key.tag) && (key.is_ssh || self.unnamed == 0)
    }

    /// The number of its keys that are certainly not among these.
    pub fn others(&self, keys: &[SecretRecipient]) -> usize {
        let tags: BTreeSet<_> = keys.iter().map(|key| key.tag.clone()).collect();
        let may_be_unnamed = keys.iter().filter(|key| !key.is_ssh && !self.tags.contains(&key.tag)).count();
        self.tags.difference(&tags).count() + self.unnamed.saturating_sub(may_be_unnamed)
    }

    /// Whether encrypting it again for these keys would change nothing.
    pub fn is_exactly_for(&self, keys: &[SecretRecipient], needs_names: bool) -> bool {
        self.has_names == needs_names
            && self.unnamed == 0
            && self.others(keys) == 0
            && !keys.iter().any(|key| self.lacks(key))
    }
}

/// Writes the stanza with the tags of keys of age.
struct AgeKeyTags(Vec<String>);

impl Recipient for AgeKeyTags {
    fn wrap_file_key(&self, _: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let stanza = Stanza { tag: AGE_KEYS_TAG.to_owned(), args: self.0.clone(), body: Vec::new() };
        Ok((Vec::from_iter((!self.0.is_empty()).then_some(stanza)), HashSet::new()))
    }
}

/// The binary form of a secret file.
fn without_armor(bytes: &[u8]) -> Result<Vec<u8>, SecretError> {
    // An editor may have saved the text form with other line ends, or in another encoding.
    let text = document::decode(bytes).ok();
    if text.as_ref().is_some_and(|text| text.lines().any(|line| line.starts_with("<<<<<<<"))) {
        return Err(SecretError::Conflict);
    }
    let text = text.filter(|text| text.trim_start().starts_with("-----")).map(|text| {
        text.lines().map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect::<String>()
    });
    let mut binary = Vec::new();
    let result = ArmoredReader::new(text.as_ref().map_or(bytes, String::as_bytes)).read_to_end(&mut binary);
    (result.is_ok() && binary.starts_with(b"age-encryption.org/")).then_some(binary).ok_or(SecretError::Damaged)
}

/// The header ends with the line that starts with three dashes.
fn header_length(binary: &[u8]) -> usize {
    let mut lines = binary.split_inclusive(|byte| *byte == b'\n');
    let before: usize = lines.clone().take_while(|line| !line.starts_with(b"---")).map(<[u8]>::len).sum();
    before + lines.find(|line| line.starts_with(b"---")).map_or(0, <[u8]>::len)
}

/// Gives the library the whole header when it asks for a line. It parses all of it again after each one.
struct WholeHeader<'b>(&'b [u8]);

impl Read for WholeHeader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl BufRead for WholeHeader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        Ok(self.0)
    }

    fn consume(&mut self, length: usize) {
        self.0.consume(length);
    }

    fn read_until(&mut self, _: u8, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let length = header_length(self.0);
        self.0.by_ref().take(length as u64).read_to_end(buffer)
    }
}

/// Writes and reads the stanza with the names. It holds no key.
#[derive(Default)]
struct ValueNames(RefCell<Option<Vec<String>>>);

impl Recipient for ValueNames {
    fn wrap_file_key(&self, _: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let stanza = |names: Vec<String>| Stanza {
            tag: NAMES_TAG.to_owned(),
            args: Vec::new(),
            body: names.join("\n").into_bytes(),
        };
        Ok((Vec::from_iter(self.0.take().map(stanza)), HashSet::new()))
    }
}

impl Identity for ValueNames {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        if stanza.tag == NAMES_TAG {
            self.0.replace(Some(String::from_utf8_lossy(&stanza.body).lines().map(str::to_owned).collect()));
        }
        None
    }
}

/// Opens a secret with the text of a host's private key, or with a key of an operator.
///
/// # Errors
/// No key fits, or the file is damaged.
pub fn decrypt(bytes: &[u8], host_key: Option<&str>, operator: &OperatorIdentities) -> Result<Vec<u8>, SecretError> {
    let (names, mut keys) = (ValueNames::default(), operator.clone());
    if let Some(Err(why)) = host_key.map(|text| keys.add(text, || None)) {
        tracing::warn!("cannot use the SSH key of this host for secrets: {why}");
    }
    let binary = without_armor(bytes)?;
    let decryptor = Decryptor::new_buffered(WholeHeader(&binary)).map_err(|_| SecretError::Damaged)?;
    let mut plain = Vec::new();
    match decryptor
        .decrypt(std::iter::once(&names as &dyn Identity).chain(keys.0.iter().map(|key| &**key as &dyn Identity)))
    {
        Ok(mut reader) => reader.read_to_end(&mut plain).map(|_| plain).map_err(|_| SecretError::Damaged),
        Err(DecryptError::NoMatchingKeys) => Err(SecretError::NoKey { names: names.0.take() }),
        Err(_) => Err(SecretError::Damaged),
    }
}

/// The names in a value file.
///
/// # Errors
/// It is no value file.
pub fn value_names(plain: &[u8]) -> Result<Vec<String>, SecretError> {
    let file = SiteFile::new(Ok(plain.to_vec()));
    if file.is_blank() {
        return Ok(Vec::new());
    }
    let document = file.document().map_err(|problem| {
        let line = problem.location.map_or_else(|| "it".to_owned(), |location| format!("line {}:", location.line));
        SecretError::NotValues(format!("{line} {}", problem.message))
    })?;
    if let Some((location, _)) = document.unknown_tags().iter().find(|(_, tag)| tag != document::TEXT_TAG) {
        let message =
            format!("line {}: YAML reads a word that begins with ! as a tag: put the string in quotes", location.line);
        return Err(SecretError::NotValues(message));
    }
    match document.root().value() {
        YamlValue::Map(pairs) => Ok(pairs.map(|pair| pair.key.to_owned()).collect()),
        _ => Err(SecretError::NotValues("it must be a map: write one NAME: VALUE per line".to_owned())),
    }
}

/// The lines of a value file with a text that is evaluated, because it has `{{` and no `!text`.
pub fn lines_with_expressions(plain: &[u8]) -> Vec<u32> {
    fn visit(node: YamlNode<'_>, lines: &mut Vec<u32>) {
        match node.value() {
            _ if node.is_literal() => {}
            YamlValue::Scalar(scalar) => lines.extend(scalar.text.contains("{{").then_some(node.place().line)),
            YamlValue::List(items) => items.for_each(|item| visit(item, lines)),
            YamlValue::Map(pairs) => pairs.for_each(|pair| visit(pair.value, lines)),
        }
    }
    let mut lines = Vec::new();
    document::parse(plain).iter().for_each(|document| visit(document.root(), &mut lines));
    lines
}

/// Encrypts a file whose values have these names; a whole file has none. The result is text.
///
/// # Errors
/// There is no recipient.
pub fn encrypt(
    plain: &[u8],
    names: Option<Vec<String>>,
    recipients: &[SecretRecipient],
) -> Result<Vec<u8>, SecretError> {
    if recipients.is_empty() {
        return Err(SecretError::Encrypt("there is no key to encrypt it for".to_owned()));
    }
    let names = ValueNames(RefCell::new(names));
    let age_keys = AgeKeyTags(recipients.iter().filter(|key| !key.is_ssh).map(|key| key.tag.clone()).collect());
    let all = recipients.iter().map(|recipient| &*recipient.key).chain([&names as &dyn Recipient, &age_keys]);
    let encryptor = Encryptor::with_recipients(all).map_err(|error| SecretError::Encrypt(error.to_string()))?;
    let write = || {
        let mut writer = encryptor.wrap_output(ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor)?)?;
        writer.write_all(plain)?;
        writer.finish()?.finish()
    };
    write().map_err(|error: std::io::Error| SecretError::Encrypt(error.to_string()))
}
