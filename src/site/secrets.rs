//! Secret files: value files in the format of the tool `age`, encrypted for SSH keys. The only module that uses its library.
//!
//! The header of a file also lists the names of its values, in a stanza that other programs ignore. So a host that
//! cannot open the file knows which values have to wait.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::armor::{ArmoredReader, ArmoredWriter, Format};
use age::{DecryptError, Decryptor, EncryptError, Encryptor, Identity, Recipient};
use age_core::format::{FileKey, Stanza};

use crate::document::{self, YamlValue};
use crate::site_files::SiteFile;

/// The tag of the stanza with the names.
const NAMES_TAG: &str = "mgmt-values";

/// Whether a value file is a secret.
pub fn is_secret_file(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "age")
}

/// Why a secret cannot be read or written. No message contains any of it.
#[derive(Debug, thiserror::Error)]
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
    /// The plain text is no value file.
    #[error("{0}")]
    NotValues(String),
    /// The library has refused.
    #[error("cannot encrypt it: {0}")]
    Encrypt(String),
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
            _ => return Err("it is no private key of the types ed25519, RSA or age"),
        };
        self.0.push(Arc::new(age::ssh::Identity::from(key)));
        Ok(())
    }
}

/// A public key that a secret is encrypted for.
#[derive(Clone)]
pub struct SecretRecipient(Arc<dyn Recipient>);

impl SecretRecipient {
    /// Parses a line of an SSH `.pub` file, or a key that starts with `age1`.
    #[expect(deprecated, reason = "hosts have SSH keys, and no post-quantum ones")]
    pub fn parse(line: &str) -> Option<Self> {
        let of_ssh = line.parse::<age::ssh::Recipient>().ok().map(|key| Self(Arc::new(key)));
        of_ssh.or_else(|| Some(Self(Arc::new(line.split_whitespace().next()?.parse::<age::x25519::Recipient>().ok()?))))
    }
}

/// Writes and reads the stanza with the names. It holds no key.
#[derive(Default)]
struct ValueNames(RefCell<Option<Vec<String>>>);

impl Recipient for ValueNames {
    fn wrap_file_key(&self, _: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let body = self.0.take().unwrap_or_default().join("\n").into_bytes();
        Ok((vec![Stanza { tag: NAMES_TAG.to_owned(), args: Vec::new(), body }], HashSet::new()))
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
    // An editor may have saved the text form with other line ends, or in another encoding.
    let text = document::decode(bytes).ok().filter(|text| text.trim_start().starts_with("-----"));
    let text = text.map(|text| {
        text.lines().map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect::<String>()
    });
    let decryptor = Decryptor::new_buffered(ArmoredReader::new(text.as_ref().map_or(bytes, String::as_bytes)))
        .map_err(|_| SecretError::Damaged)?;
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
    match document.root().value() {
        YamlValue::Map(pairs) => Ok(pairs.map(|pair| pair.key.to_owned()).collect()),
        _ => Err(SecretError::NotValues("it must be a map: write NAME: VALUE in each line".to_owned())),
    }
}

/// Encrypts a value file. The result is text.
///
/// # Errors
/// It is no value file, or there is no recipient.
pub fn encrypt(plain: &[u8], recipients: &[SecretRecipient]) -> Result<Vec<u8>, SecretError> {
    if recipients.is_empty() {
        return Err(SecretError::Encrypt("there is no key to encrypt it for".to_owned()));
    }
    let names = ValueNames(RefCell::new(Some(value_names(plain)?)));
    let all = recipients.iter().map(|recipient| &*recipient.0).chain([&names as &dyn Recipient]);
    let encryptor = Encryptor::with_recipients(all).map_err(|error| SecretError::Encrypt(error.to_string()))?;
    let write = || {
        let mut writer = encryptor.wrap_output(ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor)?)?;
        writer.write_all(plain)?;
        writer.finish()?.finish()
    };
    write().map_err(|error: std::io::Error| SecretError::Encrypt(error.to_string()))
}
