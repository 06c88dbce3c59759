//! `mgmt secret`: edits, encrypts and rekeys secret files. A file is replaced whole, or not at all.

use std::io::{IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_resources::system::files::{Durability, replace_file};
use mgmt_site::document;
use mgmt_site::secrets::{self, SecretError, is_secret_file};

use super::recipients::{SecretAudience, SiteSecrets, find_graph, real_path};
use crate::cli::args::{RecipientArgs, SecretCommand};
use crate::cli::graph::fleet::{SiteReader, read_identities};
use crate::cli::print;

const NEW_SECRET: &[u8] = b"# Values, as in any value file: NAME: VALUE. The graph declares their names.\n";

/// Runs `mgmt secret`.
///
/// # Errors
/// The recipients are unknown, or a file cannot be opened or written.
pub fn run(command: &SecretCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    let (SecretCommand::Edit { recipients, .. }
    | SecretCommand::Encrypt { recipients, .. }
    | SecretCommand::Rekey { recipients, .. }) = command;
    let mut tool = SecretTool { reader: SiteReader::new(&recipients.fleet)?, args: recipients, out };
    match command {
        SecretCommand::Edit { file, .. } => tool.edit(file)?,
        SecretCommand::Encrypt { files, keep, .. } => files.iter().try_for_each(|file| tool.encrypt(file, *keep))?,
        SecretCommand::Rekey { files, .. } => files.iter().try_for_each(|file| tool.rekey(file))?,
    }
    Ok(Exit::Done)
}

struct SecretTool<'a> {
    reader: SiteReader,
    args: &'a RecipientArgs,
    out: &'a mut dyn Write,
}

fn failure(exit: Exit, file: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(exit, format!("{}: {why}", file.display()))
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    document::read(file).map_err(|problem| failure(Exit::Graph, file, problem.message))
}

impl SecretTool<'_> {
    fn site_of(&self, file: &Path) -> Result<SiteSecrets, Failure> {
        SiteSecrets::read(&self.args.graph.clone().map_or_else(|| find_graph(file), Ok)?, &self.reader, self.args)
    }

    fn edit(&mut self, file: &Path) -> Result<(), Failure> {
        if !is_secret_file(file) {
            return Err(failure(
                Exit::Usage,
                file,
                "the name of a secret file ends in .age; `mgmt secret encrypt` converts a plain file",
            ));
        }
        let audience = self.site_of(file)?.audience(file)?;
        let stored = || file.exists().then(|| read(file)).transpose();
        let before = stored()?;
        let plain = before.as_ref().map_or_else(|| Ok(NEW_SECRET.to_vec()), |bytes| self.decrypt(file, bytes))?;
        let edited = run_editor(file, &plain)?;
        if edited == plain {
            return print::text(&format!("{}: unchanged\n", file.display()), self.out);
        } else if stored()? != before {
            let other = file.with_extension("edited.age");
            self.write(&other, &edited, &audience)?;
            return Err(failure(
                Exit::TryAgain,
                file,
                format_args!("it was changed meanwhile; your version is in {}", other.display()),
            ));
        }
        self.write(file, &edited, &audience)
    }

    fn encrypt(&mut self, file: &Path, keep: bool) -> Result<(), Failure> {
        if is_secret_file(file) {
            return Err(failure(
                Exit::Usage,
                file,
                "name the plain file; a secret file is changed with `mgmt secret edit`",
            ));
        }
        let (plain, site, secret) = (read(file)?, self.site_of(file)?, file.with_added_extension("age"));
        secrets::value_names(&plain).map_err(|error| failure(Exit::Graph, file, error))?;
        self.write(&secret, &plain, &site.audience(&secret)?)?;
        // Without a key of an operator, the plain file is the only copy that its author can read.
        if keep || site.operators.is_empty() {
            return print::text(&format!("{}: kept; do not commit it\n", file.display()), self.out);
        }
        std::fs::remove_file(file)
            .map_err(|error| failure(Exit::Disk, file, format_args!("cannot remove it: {error}")))?;
        print::text(&format!("{}: removed\n", file.display()), self.out)
    }

    fn rekey(&mut self, path: &Path) -> Result<(), Failure> {
        let site = if is_secret_file(path) || path.is_dir() {
            self.site_of(path)?
        } else {
            SiteSecrets::read(path, &self.reader, self.args)?
        };
        let mut files = std::collections::BTreeSet::from([path.to_owned()]);
        if !is_secret_file(path) {
            let here = real_path(Path::new("."));
            files = site
                .hosts
                .keys()
                .filter(|file| file.exists())
                .map(|file| file.strip_prefix(&here).unwrap_or(file).to_owned())
                .collect();
        }
        if files.is_empty() {
            return Err(failure(Exit::Failed, path, "no layer names a secret file for a known host: name the files"));
        }
        let open = |file: PathBuf| Ok((site.audience(&file)?, self.decrypt(&file, &read(&file)?)?, file));
        let opened = files.into_iter().map(open).collect::<Result<Vec<_>, Failure>>()?;
        opened.iter().try_for_each(|(audience, plain, file)| self.write(file, plain, audience))
    }

    /// Tries the keys of `--identity`, or else the usual SSH keys of the user, and the key of this host.
    fn decrypt(&mut self, file: &Path, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
        let options = &mut self.reader.options;
        let host_key = document::read_text(&options.facts.host_key()).ok();
        let home = std::env::var_os("HOME").map(PathBuf::from).filter(|_| self.args.fleet.identity.is_empty());
        let mut usual_keys = home
            .iter()
            .flat_map(|home| [".ssh/id_ed25519", ".ssh/id_rsa"].map(|key| home.join(key)))
            .filter(|key| key.exists());
        loop {
            match secrets::decrypt(bytes, host_key.as_deref(), &options.identities) {
                Err(error @ SecretError::NoKey { .. }) => match usual_keys.next() {
                    Some(key) => options.identities = read_identities(&[key])?,
                    None => {
                        return Err(failure(
                            Exit::NotAllowed,
                            file,
                            format_args!("{error}: name yours with --identity, or ask an operator to add it and rekey"),
                        ));
                    }
                },
                result => return result.map_err(|error| failure(Exit::Graph, file, error)),
            }
        }
    }

    fn write(&mut self, file: &Path, plain: &[u8], audience: &SecretAudience) -> Result<(), Failure> {
        let (bytes, path) = (
            secrets::encrypt(plain, &audience.keys).map_err(|error| failure(Exit::Graph, file, error))?,
            real_path(file),
        );
        std::fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| replace_file(&path, 0o644, Durability::Durable, |out| out.write_all(&bytes)))
            .map_err(|error| failure(Exit::CannotCreate, file, format_args!("cannot write it: {error}")))?;
        print::text(&format!("{}: encrypted for {}\n", file.display(), audience.description), self.out)
    }
}

/// Lets the user edit a text until it is a value file. It is kept in a private directory, in memory where possible.
fn run_editor(file: &Path, plain: &[u8]) -> Result<Vec<u8>, Failure> {
    let cannot = |error: std::io::Error| failure(Exit::CannotCreate, file, format_args!("cannot edit it: {error}"));
    // A signal must not end this process before it has removed the plain text.
    let runtime = mgmt_agent::run::runtime()?;
    let _signals = runtime.block_on(async { ProcessSignals::listen() }).map_err(cannot)?;
    let mut builder = tempfile::Builder::new();
    builder.prefix("mgmt-secret-").permissions(std::fs::Permissions::from_mode(0o700));
    let directory = builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir()).map_err(cannot)?;
    let path = directory.path().join(file.file_stem().unwrap_or_default());
    replace_file(&path, 0o600, Durability::Atomic, |out| out.write_all(plain)).map_err(cannot)?;
    loop {
        let (editor, mut command) = crate::cli::editor::editor_command(&path);
        let status = command.status().map_err(cannot)?;
        if !status.success() {
            return Err(failure(
                Exit::Failed,
                file,
                format_args!("unchanged: the editor '{editor}' ended with {status}; set EDITOR to choose another one"),
            ));
        }
        let edited = read(&path)?;
        let Err(error) = secrets::value_names(&edited) else { return Ok(edited) };
        let mut answer = String::new();
        if std::io::stdin().is_terminal() {
            print_message(format_args!("{error}\nEdit it again? [Y/n] "));
            std::io::stdin().read_line(&mut answer).map_err(cannot)?;
        }
        if answer.is_empty() || answer.starts_with(['n', 'N']) {
            return Err(failure(Exit::Graph, file, format_args!("unchanged: {error}")));
        }
    }
}
