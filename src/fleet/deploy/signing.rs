//! Finds the SSH keys of the operator, and signs with them. `ssh-keygen` does that for all but plain ed25519 keys, and
//! asks for passphrases and touches itself.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use mgmt_agent::deploy::signed::keys::{KeyList, KeyRight};
use mgmt_agent::deploy::signed::text::{OperatorKey, PrivateKeyFile, Signed, SignedKind};
use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_site::document;

use crate::reach::memory::home_directory;

const KEY_BYTES_MAX: u64 = 64 << 10;

/// A key that can sign here.
#[derive(Debug, Clone)]
pub(crate) struct SigningKey {
    pub(crate) key: OperatorKey,
    pub(crate) comment: String,
    /// Its private file if that is there, or else its public one. `None` if only `ssh-agent` knows it.
    pub(crate) file: Option<PathBuf>,
    /// That file, if it has no `.pub` file beside it.
    private: Option<Rc<PrivateKeyFile>>,
}

/// The `.pub` file of a key, from the name of either file.
pub(super) fn public_file(path: &Path) -> PathBuf {
    if path.extension().is_some_and(|ending| ending == "pub") {
        path.to_owned()
    } else {
        path.with_added_extension("pub")
    }
}

fn read_private_key(path: &Path) -> std::io::Result<Option<PrivateKeyFile>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(KEY_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(document::decode(&bytes).ok().and_then(|text| PrivateKeyFile::parse(&text)))
}

/// Reads a file with one public key, and returns its comment too.
pub(crate) fn read_public_key(path: &Path) -> Result<(OperatorKey, String), Failure> {
    let refusal = |why: &str| {
        Failure::new(Exit::Usage, format!("cannot use the key {}: {why}", Printable(&path.to_string_lossy())))
    };
    let bytes = document::read(path).map_err(|problem| refusal(&problem.message))?;
    let text = document::decode(&bytes).map_err(|problem| refusal(&problem.message))?;
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let key = OperatorKey::parse(lines.next().ok_or_else(|| refusal("it is empty"))?).map_err(refusal)?;
    if lines.next().is_some() { Err(refusal("it has more than one line: give one key in each file")) } else { Ok(key) }
}

impl SigningKey {
    /// The key of a private file or of its `.pub` file.
    pub(crate) fn of_file(path: &Path) -> Result<Self, Failure> {
        let path = std::path::absolute(path).map_err(|error| Failure::new(Exit::Usage, error))?;
        let public = public_file(&path);
        if public == path || public.exists() {
            let (key, comment) = read_public_key(&public)?;
            return Ok(Self { key, comment, file: Some(path), private: None });
        }
        let refusal = |why: &dyn std::fmt::Display| {
            Failure::new(Exit::Usage, format!("cannot use the key {}: {why}", Printable(&path.to_string_lossy())))
        };
        let private = read_private_key(&path).map_err(|error| refusal(&error))?;
        let is_no_key = "it is not a private SSH key, and has no .pub file beside it (-i selects the signing key, not \
            an inventory)";
        // ssh-keygen would ask to restrict the permissions of any other file, such as an inventory.
        if private.is_none() && !document::read_text(&path).is_ok_and(|text| text.contains("PRIVATE KEY")) {
            return Err(refusal(&is_no_key));
        }
        // A key in the older PEM format does not show its public half.
        let derive = || Command::new("ssh-keygen").arg("-yf").arg(&path).stderr(Stdio::inherit()).output();
        let line = match private.as_ref().map(PrivateKeyFile::public_line).ok_or_else(derive) {
            Ok(line) => line,
            Err(Ok(output)) if output.status.success() => String::from_utf8_lossy_owned(output.stdout),
            Err(_) => return Err(refusal(&is_no_key)),
        };
        let (key, comment) = OperatorKey::parse(line.trim()).map_err(|why| refusal(&why))?;
        Ok(Self { key, comment, file: Some(path), private: private.map(Rc::new) })
    }

    /// The keys in `~/.ssh` and in `ssh-agent`.
    pub(crate) fn usual() -> Vec<Self> {
        let files = home_directory()
            .and_then(|home| mgmt_host::system::files::paths_in(&home.join(".ssh")).ok())
            .unwrap_or_default();
        let is_key = |path: &PathBuf| match public_file(path) {
            public if public == *path => path.with_extension("").exists(),
            // A key in the older PEM format is left out, since reading it may ask for a passphrase.
            public => !public.exists() && path.is_file() && matches!(read_private_key(path), Ok(Some(_))),
        };
        let files = files.into_iter().filter(is_key);
        let listed = Command::new("ssh-add")
            .arg("-L")
            .stdin(Stdio::null())
            .output()
            .map(|output| output.stdout)
            .unwrap_or_default();
        let of_agent = String::from_utf8_lossy(&listed)
            .lines()
            .filter_map(|line| OperatorKey::parse(line).ok())
            .map(|(key, comment)| Self { key, comment, file: None, private: None })
            .collect::<Vec<_>>();
        of_agent.into_iter().chain(files.filter_map(|path| Self::of_file(&path).ok())).collect()
    }

    /// The key for a new site: `id_ed25519`, another pair of files, one in `ssh-agent`, or a private file alone.
    pub(crate) fn preferred() -> Result<Self, Failure> {
        let of_home = |name: &str| Self::of_file(&home_directory()?.join(".ssh").join(name)).ok();
        let (usual, first) = (Self::usual(), of_home("id_ed25519").map(|own| own.key));
        let rank = |own: &Self| (Some(&own.key) != first.as_ref(), own.private.is_some(), own.file.is_none());
        let remedy = "there is no SSH key to sign versions with: create one with `ssh-keygen -t ed25519`, load \
            one with ssh-add, or specify one with -i";
        let key = usual.into_iter().min_by_key(rank).or_else(|| of_home("id_ecdsa")).or_else(|| of_home("id_rsa"));
        key.ok_or_else(|| Failure::new(Exit::Usage, remedy))
    }

    fn sign(&self, namespace: &str, text: &str) -> Result<String, String> {
        let read = || {
            let file = self.file.as_deref()?;
            let is_public = file.extension().is_some_and(|ending| ending == "pub");
            read_private_key(&if is_public { file.with_extension("") } else { file.to_owned() }).ok()?.map(Rc::new)
        };
        let is_own = |private: &Rc<PrivateKeyFile>| {
            OperatorKey::parse(&private.public_line()).is_ok_and(|own| own.0 == self.key)
        };
        let private = self.private.clone().or_else(read).filter(is_own);
        if let Some(signature) = private.and_then(|private| private.sign(namespace, text)) {
            return Ok(signature);
        }
        let run = || {
            let mut public = tempfile::NamedTempFile::new()?;
            writeln!(public, "{}", String::from(self.key.clone()))?;
            let mut command = Command::new("ssh-keygen");
            command
                .args(["-q", "-Y", "sign", "-n", namespace, "-f"])
                .arg(self.file.as_deref().unwrap_or(public.path()));
            // From a file, so that standard input stays with the terminal for a passphrase.
            let directory = tempfile::tempdir()?;
            std::fs::write(directory.path().join("text"), text)?;
            let status = command.arg(directory.path().join("text")).stdout(Stdio::null()).status()?;
            if status.success() {
                std::fs::read_to_string(directory.path().join("text.sig"))
            } else {
                Err(std::io::Error::other(status.to_string()))
            }
        };
        let name = self.file.as_ref().map_or_else(|| self.key.fingerprint(), |file| file.display().to_string());
        run().map_err(|error| {
            format!(
                "ssh-keygen cannot sign with {name} ({error}): it needs the private key \
            beside that file or in ssh-agent, and OpenSSH 8.2 or newer"
            )
        })
    }
}

/// Chooses keys of these, so that `need` keys of each list have the right.
pub(crate) fn choose_keys(
    available: &[SigningKey],
    lists: &[(&KeyList, usize)],
    right: KeyRight,
) -> Result<Vec<SigningKey>, Failure> {
    let mut chosen: Vec<SigningKey> = Vec::new();
    for (list, need) in lists {
        let listed = || list.keys.iter().filter(|listed| listed.may.contains(&right));
        let fits = |key: &&SigningKey| listed().any(|listed| listed.key == key.key);
        for key in available.iter().filter(fits) {
            if chosen.iter().filter(fits).count() < *need && chosen.iter().all(|other| other.key != key.key) {
                chosen.push(key.clone());
            }
        }
        if chosen.iter().filter(fits).count() < *need {
            let names = mgmt_base::plural::some_of(listed().map(|listed| &listed.name));
            let message = format!(
                "{need} of these keys of {} must sign: {names}. Specify a key with -i FILE, or load it with ssh-add",
                list.name
            );
            return Err(Failure::new(Exit::NotAllowed, message));
        }
    }
    Ok(chosen)
}

pub(crate) fn sign_with<T: SignedKind>(value: &T, keys: &[SigningKey]) -> Result<Signed<T>, Failure> {
    value.validate().map_err(|why| Failure::new(Exit::Usage, why))?;
    Signed::new(value, |text| keys.iter().map(|key| key.sign(T::NAMESPACE, text)).collect())
        .map_err(|why| Failure::new(Exit::NotAllowed, why))
}
