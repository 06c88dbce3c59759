//! `mgmt secret`: edits, encrypts, rekeys, shows and merges secret files. A file is replaced whole, or not at all.

use std::io::{IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_host::system::files::{Durability, replace_file};
use mgmt_site::document::{self, YamlNode, YamlValue};
use mgmt_site::secrets::merge::merge_values;
use mgmt_site::secrets::{self, OperatorIdentities, SecretError, SecretHeader, is_secret_file};

use super::other_sites::OtherSitesKeys;
use super::recipients::{SecretAudience, SiteSecrets, find_graph, real_path};
use crate::cli::args::{FactArgs, RecipientArgs, SecretCommand};
use crate::cli::graph::fleet::{SiteReader, read_identities};
use crate::cli::print;

const NEW_SECRET: &[u8] = b"# Values, as in any value file: NAME: VALUE. The graph declares their names.\n";

/// Runs `mgmt secret`.
///
/// # Errors
/// The recipients are unknown, or a file cannot be opened or written.
pub fn run(command: &SecretCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    match command {
        SecretCommand::Edit { file, recipients } => SecretTool::new(recipients, out)?.edit(file)?,
        SecretCommand::Encrypt { files, keep, recipients } => {
            let mut tool = SecretTool::new(recipients, out)?;
            files.iter().try_for_each(|file| tool.encrypt(file, *keep))?;
        }
        SecretCommand::Rekey { files, recipients } => {
            let mut tool = SecretTool::new(recipients, out)?;
            files.iter().try_for_each(|file| tool.rekey(file))?;
        }
        SecretCommand::Show { file, identity, facts } => {
            let plain = OwnKeys::new(read_identities(identity)?, identity, facts).decrypt(file, &read(file)?)?;
            Failure::unless_closed(out.write_all(&plain))?;
        }
        SecretCommand::Merge { base, ours, theirs, file, recipients } => {
            SecretTool::new(recipients, out)?.merge([base, ours, theirs], file)?
        }
    }
    Ok(Exit::Done)
}

/// The private keys that this user has.
struct OwnKeys {
    identities: OperatorIdentities,
    host_key: Option<String>,
    /// The usual SSH keys of the user. Each is read only when it is needed, because it may ask for a passphrase.
    untried: std::vec::IntoIter<PathBuf>,
}

impl OwnKeys {
    fn new(identities: OperatorIdentities, named: &[PathBuf], facts: &FactArgs) -> Self {
        let home = std::env::var_os("HOME").map(PathBuf::from).filter(|_| named.is_empty());
        let usual = home.iter().flat_map(|home| [".ssh/id_ed25519", ".ssh/id_rsa"].map(|key| home.join(key)));
        let untried: Vec<_> = usual.filter(|key| key.exists()).collect();
        Self {
            identities,
            host_key: document::read_text(&facts.settings().host_key()).ok(),
            untried: untried.into_iter(),
        }
    }

    fn decrypt(&mut self, file: &Path, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
        loop {
            match secrets::decrypt(bytes, self.host_key.as_deref(), &self.identities) {
                Err(error @ SecretError::NoKey { .. }) => {
                    let remedy = "specify your key with --identity, or ask an operator to add your key and run \
                     `mgmt secret rekey`";
                    let key = self
                        .untried
                        .next()
                        .ok_or_else(|| failure(Exit::NotAllowed, file, format_args!("{error}: {remedy}")))?;
                    self.identities.extend(read_identities(&[key])?);
                }
                result => {
                    return result
                        .map_err(|error| failure(Exit::Graph, file, format_args!("{error}: {}", error.remedy())));
                }
            }
        }
    }
}

struct SecretTool<'a> {
    reader: SiteReader,
    keys: OwnKeys,
    args: &'a RecipientArgs,
    out: &'a mut dyn Write,
}

fn failure(exit: Exit, file: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(exit, format!("{}: {why}", file.display()))
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    document::read(file).map_err(|problem| failure(Exit::Graph, file, problem.message))
}

/// Whether a secret is one text, such as a key, and no value file. The layer that reads it tells best.
fn is_whole(site: &SiteSecrets<'_>, file: &Path) -> bool {
    let ending = file.with_extension("").extension().unwrap_or_default().to_ascii_lowercase();
    let is_named = site.hosts.contains_key(&real_path(file));
    site.whole_files.contains(&real_path(file))
        || (!is_named && !["yaml", "yml", "json"].iter().any(|yaml| ending == *yaml))
}

/// The names of the values in a secret.
fn names(site: &SiteSecrets<'_>, file: &Path, plain: &[u8]) -> Result<Option<Vec<String>>, String> {
    // No line of a key may get into the header, even if it reads as YAML.
    if is_whole(site, file) {
        Ok(None)
    } else {
        secrets::value_names(plain).map(Some).map_err(|error| error.to_string())
    }
}

/// The lines with a key or list item but no value. An explicit `''` or `null` is deliberate.
fn lines_with_empty_values(plain: &[u8]) -> Vec<u32> {
    fn visit(node: YamlNode<'_>, line: Option<u32>, lines: &mut Vec<u32>) {
        match node.value() {
            YamlValue::Scalar(scalar) => lines.extend(line.filter(|_| scalar.plain && scalar.text.is_empty())),
            YamlValue::List(items) => items.for_each(|item| visit(item, Some(item.place().line), lines)),
            YamlValue::Map(pairs) => pairs.for_each(|pair| visit(pair.value, Some(pair.location.line), lines)),
        }
    }
    let mut lines = Vec::new();
    document::parse(plain).iter().for_each(|document| visit(document.root(), None, &mut lines));
    lines
}

impl<'a> SecretTool<'a> {
    fn new(args: &'a RecipientArgs, out: &'a mut dyn Write) -> Result<Self, Failure> {
        let reader = SiteReader::new(&args.fleet)?;
        let keys = OwnKeys::new(reader.options.identities.clone(), &args.fleet.identity, &args.fleet.site.facts);
        Ok(Self { reader, keys, args, out })
    }

    /// Why the hosts could not use this text in place of the one before.
    fn check(&self, site: &mut SiteSecrets<'_>, file: &Path, before: &[u8], plain: &[u8]) -> Result<(), String> {
        names(site, file, plain)?;
        if is_whole(site, file) && std::str::from_utf8(plain).is_err() {
            return Err("not valid UTF-8: encode binary data as base64".to_owned());
        }
        // This comes first, because it may explain why the graph does not load.
        for line in lines_with_empty_values(plain).into_iter().filter(|_| !is_whole(site, file)) {
            tracing::warn!(
                "{}:{line}: this value is empty. If the secret starts with # or &, put it in quotes",
                file.display()
            );
        }
        let errors = if self.args.force { Vec::new() } else { site.new_errors(file, before, plain) };
        if !errors.is_empty() {
            return Err(format!(
                "the graph would not load: {}. To save the secret anyway, add --force",
                errors.join("; ")
            ));
        }
        for line in secrets::lines_with_expressions(plain).into_iter().filter(|_| !is_whole(site, file)) {
            tracing::warn!(
                "{}:{line}: this value has {{{{, so it is evaluated as an expression: for a password, \
                 write !text before it",
                file.display()
            );
        }
        Ok(())
    }

    /// Refuses to take a secret from the one who can open it now, or from a host that a list of --ssh leaves out.
    fn check_access(&mut self, file: &Path, audience: &SecretAudience) -> Result<(), Failure> {
        let lost = SecretHeader::read(&read(file)?).map_or(0, |header| header.others(&audience.keys));
        if lost > 0 && self.args.login.ssh.is_some() && !self.args.force {
            let (keys, remedy) =
                (mgmt_base::plural::counted(lost as u64, "key"), "list all hosts that need it, or use --force");
            return Err(failure(
                Exit::Failed,
                file,
                format_args!("unchanged, because {keys} could no longer decrypt it: {remedy}"),
            ));
        }
        let sample = secrets::encrypt(b"", None, &audience.keys).map_err(|error| failure(Exit::Graph, file, error))?;
        match self.keys.decrypt(file, &sample) {
            Err(refusal) if refusal.exit == Exit::NotAllowed && !self.args.force => {
                let remedy = "add your public key to operators.pub beside the graph file, or use --force";
                Err(failure(
                    Exit::NotAllowed,
                    file,
                    format_args!("unchanged, because you could not decrypt it afterwards: {remedy}"),
                ))
            }
            _ => Ok(()),
        }
    }

    fn site_of(&self, file: &Path) -> Result<SiteSecrets<'a>, Failure> {
        SiteSecrets::read(&self.args.graph.clone().map_or_else(|| find_graph(file), Ok)?, &self.reader, self.args)
    }

    fn edit(&mut self, file: &Path) -> Result<(), Failure> {
        if !is_secret_file(file) {
            return Err(failure(
                Exit::Usage,
                file,
                "a secret file's name must end in .age; to encrypt a plaintext file, use `mgmt secret encrypt`",
            ));
        }
        let mut site = self.site_of(file)?;
        let audience = site.audience(file, OtherSitesKeys::of(self.args))?;
        let stored = || file.exists().then(|| read(file)).transpose();
        let before = stored()?;
        let old = before.as_ref().map(|bytes| self.keys.decrypt(file, bytes)).transpose()?;
        if old.is_some() {
            self.check_access(file, &audience)?;
        }
        let start = old.as_deref().unwrap_or(if is_whole(&site, file) { b"" } else { NEW_SECRET });
        let check = |edited: &[u8]| {
            if edited == start {
                Ok(())
            } else {
                self.check(&mut site, file, old.as_deref().unwrap_or_default(), edited)
            }
        };
        let edited = run_editor(file, start, check)?;
        if edited == start {
            return print::text(&format!("{}: unchanged\n", file.display()), self.out);
        } else if stored()? != before {
            let other = file.with_extension("edited.age");
            self.write(&site, (file, &other), &edited, &audience)?;
            return Err(failure(
                Exit::TryAgain,
                file,
                format_args!("the file changed while you were editing it; your version is in {}", other.display()),
            ));
        }
        self.write(&site, (file, file), &edited, &audience)
    }

    fn encrypt(&mut self, file: &Path, keep: bool) -> Result<(), Failure> {
        if is_secret_file(file) {
            return Err(failure(
                Exit::Usage,
                file,
                "expected a plaintext file; to change an encrypted file, use `mgmt secret edit`",
            ));
        }
        let (plain, mut site, secret) = (read(file)?, self.site_of(file)?, file.with_added_extension("age"));
        if secret.symlink_metadata().is_ok() && !self.args.force {
            let remedy =
                format!("add values with `mgmt secret edit {}`, or replace all of them with --force", secret.display());
            return Err(failure(Exit::CannotCreate, &secret, format_args!("already exists: {remedy}")));
        }
        self.check(&mut site, &secret, b"", &plain).map_err(|why| failure(Exit::Graph, file, why))?;
        // Here --force only overwrites the file.
        self.write(&site, (&secret, &secret), &plain, &site.audience(&secret, OtherSitesKeys::Keep)?)?;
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
            return Err(failure(
                Exit::Failed,
                path,
                "no layer uses a secret file for a known host: specify the files to rekey, or add --ssh HOSTS for hosts \
                 without an agent",
            ));
        }
        // No file is written before all can be.
        let mut opened = Vec::new();
        for file in files {
            let (audience, bytes) = (site.audience(&file, OtherSitesKeys::of(self.args))?, read(&file)?);
            let plain = self.keys.decrypt(&file, &bytes)?;
            if SecretHeader::read(&bytes)
                .is_ok_and(|header| header.is_exactly_for(&audience.keys, !is_whole(&site, &file)))
            {
                print::text(
                    &format!("{}: unchanged, already encrypted for {}\n", file.display(), audience.description),
                    self.out,
                )?;
                continue;
            }
            self.check_access(&file, &audience)?;
            opened.push((file, plain, audience));
        }
        opened.iter().try_for_each(|(file, plain, audience)| self.write(&site, (file, file), plain, audience))
    }

    /// Writes the merge into our version. After a conflict that stays as it is, and git reports the file.
    fn merge(&mut self, versions: [&PathBuf; 3], file: &Path) -> Result<(), Failure> {
        let site = self.site_of(file)?;
        let mut text = |version: &PathBuf| {
            let bytes = read(version)?;
            // Both sides may have added the file.
            let plain = if bytes.is_empty() { bytes } else { self.keys.decrypt(file, &bytes)? };
            let text = String::from_utf8(plain).map_err(|_| failure(Exit::Graph, file, "not valid UTF-8"))?;
            Ok::<_, Failure>(if is_whole(&site, file) || text.is_empty() || text.ends_with('\n') {
                text
            } else {
                text + "\n"
            })
        };
        let merged = merge_values(&text(versions[0])?, &text(versions[1])?, &text(versions[2])?).map_err(|names| {
            let what = if names.is_empty() { "it".to_owned() } else { names.join(", ") };
            let remedy = format!(
                "`git show :3:{0} | mgmt secret show -` prints theirs, and `mgmt secret edit {0}` changes ours",
                file.display()
            );
            failure(Exit::Failed, file, format_args!("both sides changed {what}: {remedy}"))
        })?;
        let audience = site.audience(file, OtherSitesKeys::of(self.args))?;
        versions[1..].iter().try_for_each(|version| site.check_no_host_loses(file, version, &audience.keys))?;
        self.check_access(file, &audience)?;
        self.write(&site, (file, versions[1]), merged.as_bytes(), &audience)
    }

    /// Writes the secret that the site knows as `file` to `target`.
    fn write(
        &mut self,
        site: &SiteSecrets<'_>,
        (file, target): (&Path, &Path),
        plain: &[u8],
        audience: &SecretAudience,
    ) -> Result<(), Failure> {
        let names = names(site, file, plain).map_err(|why| failure(Exit::Graph, file, why))?;
        let bytes =
            secrets::encrypt(plain, names, &audience.keys).map_err(|error| failure(Exit::Graph, file, error))?;
        let path = real_path(target);
        std::fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| replace_file(&path, 0o644, Durability::Durable, |out| out.write_all(&bytes)))
            .map_err(|error| failure(Exit::CannotCreate, target, format_args!("cannot write it: {error}")))?;
        let shown = if is_secret_file(target) { target } else { file };
        print::text(&format!("{}: encrypted for {}\n", shown.display(), audience.description), self.out)
    }
}

/// Lets the user edit a text until it passes a check. It is kept in a private directory, in memory where possible.
fn run_editor(
    file: &Path,
    plain: &[u8],
    mut check: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<Vec<u8>, Failure> {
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
        let Err(error) = check(&edited) else { return Ok(edited) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_accidentally_empty_values_are_reported() {
        let text = b"a: #Xk9\nb: &Xk9\nc: '#Xk9'\nd: ''\ne: null\nf:\n  g:\nh: x#y\n";
        assert_eq!(lines_with_empty_values(text), [1, 2, 7]);
        assert_eq!(lines_with_empty_values(b"a:\n- #Xk9\n- b\n").len(), 1);
        assert!(lines_with_empty_values(NEW_SECRET).is_empty());
    }
}
