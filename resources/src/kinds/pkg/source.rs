//! The `pkg_source` kind: a source of packages for apt or dnf, with its key and its pin.
//!
//! The tool reads a new source in a scratch directory before any file of the host changes. All files are written like
//! those of `file`, so a deploy can go back.

mod apt_entries;
mod definition;
mod dnf_sections;
mod dry_run;
pub mod examine;
mod key;
mod openpgp;
mod parameters;

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, ContentChange, Disturbance, Drift, Fault, PlannedEffect,
    Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::if_present;
use mgmt_host::system::packages::model::Provider;

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamValue, Params};
use crate::kinds::file::edited::{EditedVersion, FileEdit, PartlyManagedFile};
use crate::kinds::pkg::work::{drifted, until_stopped};
use crate::traits::KindTraits;

use definition::SourceDefinition;
use key::SigningKey;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg_source",
    traits: KindTraits { is_reversible: true, private_fields: &["key_url"], ..KindTraits::CAUTIOUS },
    summary: "adds a source of packages for apt or dnf, with its key and pin",
    notes: "\
With apt, it keeps /etc/apt/sources.list.d/mgmt-NAME.sources, /etc/apt/keyrings/mgmt-NAME.gpg and
/etc/apt/preferences.d/00-mgmt-NAME.pref. The key counts for this source alone. With dnf, it keeps
/etc/yum.repos.d/mgmt-NAME.repo and /etc/pki/rpm-gpg/mgmt-NAME.asc. Without a key, the keys that the host already
trusts are used.

The tool first reads a new or changed source in a scratch directory. If it cannot fetch or verify the lists, the resource
fails and nothing is changed. Otherwise the files are written and the lists are refreshed. A plan contacts no server.
dnf verifies packages instead of lists, so a wrong key shows only at the installation, unless `options` has
`repo_gpgcheck: 1`. rpm keeps a key that dnf has imported.

All packages to install wait for all sources. A source with https waits for `pkg[ca-certificates]` instead, if the graph
has it. If a source needs another package or a file, such as a password in /etc/apt/auth.conf.d, give it an `after`.

If another file has the same source, that entry becomes a comment. The format, the key, the architectures, http or https,
and a trailing slash make no difference. Further suites, components and `deb-src` of such an entry stay, and get the
key of the resource where apt requires that. With dnf, a section with the same name or `baseurl` is the same source.

`key_url` is fetched only while the host lacks the key. When the publisher has extended the validity of the key,
delete the key file on the host, so that mgmt fetches it again.

`state: absent` removes the three files. With `url`, it also disables the source in other files. Packages stay
installed. After a rename, add the old name with `state: absent` and without `url`, or the pin of the old name stays
in force.",
    watches: "Watches its files, `key_file`, and the other sources. A refresh does nothing.",
    undo: "\
A deploy that goes back restores the files of the source, its key and its pin. Packages that were installed from the
source stay. `mgmt undo PATH` brings back an earlier version of one of these files.",
    example: "\
resources:
  pkg_source:
  - name: maker
    url: https://packages.example.com/debian
    suites: stable
    key_url: https://packages.example.com/key.asc
    fingerprint: 0123 4567 89AB CDEF 0123 4567 89AB CDEF 0123 4567
    pin_priority: 900
  pkg:
  - name: webd
",
    fields: parameters::FIELDS,
    rare_fields: &["trusted", "architectures", "types", "pin", "pin_packages", "options", "provider"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let (source, key) = parameters::parse(params, context)?;
    let relations = parameters::relations(&source, key.as_ref());
    let has_sources = |path: &&PathBuf| source.source_places().iter().any(|place| path.starts_with(place));
    let managed_files = context.graph_paths.owned.iter().filter(has_sources).cloned().collect();
    let resource = PkgSource { source: Arc::new(source), key, managed_files, host: HostRef(Arc::clone(context.host)) };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() })
}

/// Sources are written one at a time, because each is checked together with the files of the others.
static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
/// Marks the entries that this kind has turned into comments.
const REMARK: &str = "# Disabled by mgmt, which manages this source as pkg_source";

#[derive(Debug, PartialEq)]
struct PkgSource {
    source: Arc<SourceDefinition>,
    key: Option<SigningKey>,
    /// The files with sources that resources of the graph own.
    managed_files: BTreeSet<PathBuf>,
    host: HostRef,
}

/// What one of the three files has to contain.
#[derive(Debug, Clone)]
enum WantedFile {
    Absent,
    Contents(Vec<u8>),
    /// A key that has to be fetched or written first.
    Unread,
}

#[derive(Debug, Default)]
struct SourceDrift {
    differences: Vec<String>,
    effects: Vec<(PathBuf, PlannedEffect)>,
    change: Option<ContentChange>,
}

impl fmt::Display for SourceDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.differences.join("; "))
    }
}

impl Drift for SourceDrift {
    fn content_change(&self) -> Option<ContentChange> {
        self.change.clone()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.effects.clone()
    }
}

impl SourceDrift {
    /// Compares one file. `part` names it in messages.
    fn compare(&mut self, part: &str, path: PathBuf, wanted: &WantedFile) -> Result<(), Fault> {
        let has_right_mode =
            || path.symlink_metadata().is_ok_and(|file| file.mode() & 0o7777 == 0o644 && file.uid() == 0);
        let (words, effect) = match (read(&path)?, wanted) {
            (None, WantedFile::Absent) => return Ok(()),
            (Some(_), WantedFile::Absent) => ("exists, wanted absent", PlannedEffect::Absent),
            (None, _) => ("is missing", PlannedEffect::File),
            (Some(present), WantedFile::Contents(wanted)) if present == *wanted => match has_right_mode() {
                true => return Ok(()),
                false => ("has another owner or mode", PlannedEffect::File),
            },
            (Some(_), _) => ("differs", PlannedEffect::File),
        };
        self.differences.push(format!("{part} {words}"));
        self.effects.push((path, effect));
        Ok(())
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, Fault> {
    if_present(std::fs::read(path)).map_err(|error| Fault::path("read", path, error))
}

fn text_file(text: Option<String>) -> WantedFile {
    text.map_or(WantedFile::Absent, |text| WantedFile::Contents(text.into_bytes()))
}

/// Another file with sources, which must not repeat this one.
#[derive(Debug, PartialEq)]
struct OtherFile {
    source: Arc<SourceDefinition>,
    path: PathBuf,
}

impl FileEdit for OtherFile {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        // One character for each byte keeps comments in any encoding. The additions are ASCII.
        let text: String = before.unwrap_or_default().iter().copied().map(char::from).collect();
        let remark = format!("{REMARK}[{}]:\n", self.source.name);
        let after = match self.source.provider {
            Provider::Dnf => dnf_sections::without(&self.source, &text, &remark),
            _ => apt_entries::without(&self.source, &self.path, &text, &remark),
        };
        let bytes = || after.chars().filter_map(|c| u8::try_from(c).ok()).collect();
        Ok((after != text).then(|| EditedVersion { after: bytes(), difference: "has it too", change: "disabled" }))
    }
}

/// The other files with sources, as they will be after a repair.
#[derive(Default)]
struct OtherSources {
    contents: Vec<(PathBuf, Vec<u8>)>,
    /// Those that have to change.
    duplicates: Vec<OtherFile>,
}

impl Resource for PkgSource {
    type Drift = SourceDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { disturbed_by: Disturbance::PackageTools, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let mut paths = Vec::from_iter(self.source.source_places().map(PathBuf::from));
        paths.extend([self.source.key_path()].into_iter().chain(self.source.pin_path()));
        paths.extend(self.key_file().map(Path::to_owned));
        let guards: Result<Vec<_>, _> = paths.iter().map(|path| self.host.watches.watch_parts(path, signal)).collect();
        Ok(ResourceWatch::Guard(Box::new(guards?)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<SourceDrift>, Fault> {
        self.source.check_usable()?;
        let (source, planned) = (&*self.source, &context.planned_effects);
        let others =
            self.other_sources(|path| matches!(planned.effect_on(path), Some((_, PlannedEffect::Absent, _))))?;
        let mut drift = SourceDrift::default();
        drift.compare("source", source.path(), &text_file(source.text(&source.key_path())))?;
        let key_writer = self.key_file().and_then(|path| planned.effect_on(path));
        if key_writer.is_none() {
            drift.compare("key", source.key_path(), &self.wanted_key(&others)?)?;
        } else if !source.key_path().exists() {
            drift.compare("key", source.key_path(), &WantedFile::Unread)?;
        }
        if let Some(path) = source.pin_path() {
            drift.compare("pin", path, &text_file(source.pin.clone()))?;
        }
        for OtherFile { path, .. } in others.duplicates {
            drift.differences.push(format!("{} has the same source, wanted disabled there", path.display()));
            let pin = source.pin_of_other(&path).filter(|pin| pin.exists());
            drift.differences.extend(pin.map(|pin| format!("its pin {} stays in force", pin.display())));
            drift.effects.push((path, PlannedEffect::File));
        }
        if drift.differences.is_empty() {
            let unknown = |(_, _, resource)| CheckResult::Unknown(format!("{resource} would change first"));
            return Ok(key_writer.map_or(CheckResult::Converged, unknown));
        }
        drift.change = self.text_change()?;
        drifted(drift)
    }

    async fn apply(&self, drift: SourceDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut done = Box::pin(self.write_files(context)).await?;
        if done.is_empty() {
            return Ok(Applied::Unchanged);
        }
        // The lock is fair, so sources that change together are all written before one refresh reads them.
        let _writing = WRITING.lock().await;
        let tool = self.host.packages.maintenance(self.source.provider);
        // Packages watch the lists and not the pins: a deleted pin must be back before they choose a version.
        let has_new_pin = self.source.pin_path().is_some_and(|pin| drift.effects.iter().any(|(path, _)| *path == pin));
        if has_new_pin || self.source.provider == Provider::Dnf || tool.lacks_lists() {
            // The dry run has read this source. Another one that is down is not its failure.
            done.push(match until_stopped(context, tool.refresh_lists()).await {
                Ok(()) => "lists refreshed".to_owned(),
                Err(fault) => fault.to_string(),
            });
        }
        Ok(Applied::changed(done.join("; ")))
    }
}

impl PkgSource {
    fn key_file(&self) -> Option<&Path> {
        self.key.as_ref()?.file()
    }

    fn other_sources(&self, is_removed: impl Fn(&Path) -> bool) -> Result<OtherSources, Fault> {
        let mut others = OtherSources::default();
        for path in self.source.other_files()?.into_iter().filter(|path| !is_removed(path)) {
            let Some(mut contents) = read(&path)? else { continue };
            let file = OtherFile { source: Arc::clone(&self.source), path: path.clone() };
            if let Some(version) = file.new_version(Some(&contents))? {
                if self.managed_files.contains(&path) {
                    let remedy = "another resource manages that file: keep the source in only one of them, and give this one an `after` if the other removes it";
                    return Err(Fault::new(format!("{} has the same source, and {remedy}", path.display())));
                }
                contents = version.after;
                others.duplicates.push(file);
            }
            others.contents.push((path, contents));
        }
        Ok(others)
    }

    /// The digests of the key and of the source that the last dry run has accepted.
    fn verified(&self) -> Result<Option<String>, Fault> {
        let record = self.host.saved_state.get(INFO.name, &self.source.name);
        let record = record.map_err(|error| Fault::new(format!("cannot read the saved state: {error}")))?;
        Ok(record.map(|record| String::from_utf8_lossy(&record).into_owned()))
    }

    fn wanted_key(&self, others: &OtherSources) -> Result<WantedFile, Fault> {
        let path = self.source.key_path();
        let present = read(&path)?;
        let Some(key) = &self.key else {
            // The remainder of another entry may still be verified with it.
            let names_key = |line: &str| !line.starts_with('#') && line.contains(&*path.to_string_lossy());
            let is_used = others.contents.iter().any(|(_, text)| String::from_utf8_lossy(text).lines().any(names_key));
            return Ok(present.filter(|_| is_used).map_or(WantedFile::Absent, WantedFile::Contents));
        };
        // A fingerprint covers neither subkeys nor signatures.
        let verified = self.verified()?;
        let intact = present.filter(|bytes| verified.is_none_or(|record| record.starts_with(&short_digest(bytes))));
        Ok(key.local_contents(intact.as_deref())?.map_or(WantedFile::Unread, WantedFile::Contents))
    }

    /// The source and the pin as one text, for a diff.
    fn text_change(&self) -> Result<Option<ContentChange>, Fault> {
        let source = &*self.source;
        let pin = source.pin_path().map(|path| read(&path)).transpose()?.flatten();
        let before = [read(&source.path())?, pin].map(Option::unwrap_or_default).concat();
        let after =
            [source.text(&source.key_path()), source.pin.clone()].map(Option::unwrap_or_default).concat().into_bytes();
        Ok((before != after).then_some(ContentChange { before: Some(before), after: Some(after), hidden: false }))
    }

    /// Verifies the source, and then writes its files. Returns what was done.
    async fn write_files(&self, context: &ApplyContext) -> Result<Vec<String>, Fault> {
        let _writing = WRITING.lock().await;
        let source = &*self.source;
        let verify = async {
            let others = self.other_sources(|_| false)?;
            let key = match (self.wanted_key(&others)?, &self.key) {
                (WantedFile::Contents(key), _) => Some(key),
                (WantedFile::Unread, Some(key)) => Some(key.fetch(&context.stop).await?),
                _ => None,
            };
            let text = source.text(&source.key_path());
            if let Some(text) = &text {
                let key = key.as_deref().unwrap_or_default();
                let record = format!("{} {}", short_digest(key), short_digest(text));
                // Damaged files are repaired also while the server is down.
                if self.verified()?.as_ref() != Some(&record) {
                    until_stopped(context, dry_run::read_source(source, key)).await?;
                }
                dry_run::check_together(source, text, &others.contents).await?;
                let saved = self.host.saved_state.save(INFO.name, &source.name, record.as_bytes());
                saved.map_err(|error| Fault::new(format!("cannot save the state: {error}")))?;
            } else {
                let removed = self.host.saved_state.remove(INFO.name, &source.name);
                removed.map_err(|error| Fault::new(format!("cannot remove the saved state: {error}")))?;
            }
            Ok((others, key, text))
        };
        let (others, key, text) = verify.await.map_err(Fault::untouched)?;
        // In this order, the tool never finds a source twice, or without its key or pin.
        let mut parts = vec![("key", source.key_path(), key)];
        parts.extend(source.pin_path().map(|path| ("pin", path, source.pin.clone().map(String::into_bytes))));
        let (written, removed): (Vec<_>, Vec<_>) = parts.into_iter().partition(|(_, _, contents)| contents.is_some());
        let mut done = Vec::new();
        for (part, path, contents) in written {
            let result = self.write(part, &path, contents, context).await;
            done.extend(result.map_err(|fault| fault.after_change(!done.is_empty()))?);
        }
        for file in others.duplicates {
            done.push(format!("disabled in {}", file.path.display()));
            let path = file.path.canonicalize().map_err(|error| Fault::path("read", &file.path, error))?;
            let file = PartlyManagedFile::new(&path, file, &BuildContext::new(&self.host.0, &source.name));
            file.edit_now(context).await?;
        }
        let result = self.write("source", &source.path(), text.map(String::into_bytes), context).await;
        done.extend(result.map_err(|fault| fault.after_change(!done.is_empty()))?);
        for (part, path, _) in removed {
            let result = self.write(part, &path, None, context).await;
            done.extend(result.map_err(|fault| fault.after_change(!done.is_empty()))?);
        }
        Ok(done)
    }

    /// Writes or removes one file, with its directories. Returns what was done.
    async fn write(
        &self,
        part: &str,
        path: &Path,
        contents: Option<Vec<u8>>,
        context: &ApplyContext,
    ) -> Result<Option<String>, Fault> {
        let Some(contents) = contents else {
            let is_changed = self.repair_entry(path, &[("state", "absent")], None, context).await?;
            return Ok(is_changed.then(|| format!("{part} removed")));
        };
        let missing: Vec<_> = path.ancestors().skip(1).take_while(|directory| !directory.exists()).collect();
        for directory in missing.into_iter().rev() {
            self.repair_entry(&directory.join(""), &[("state", "exists"), ("mode", "0755")], None, context).await?;
        }
        let settings = [("state", "exists"), ("mode", "0644"), ("owner", "0")];
        Ok(self.repair_entry(path, &settings, Some(contents), context).await?.then(|| format!("{part} written")))
    }

    /// Applies the parameters of a `file`. Returns whether that has changed something.
    async fn repair_entry(
        &self,
        path: &Path,
        settings: &[(&'static str, &str)],
        contents: Option<Vec<u8>>,
        context: &ApplyContext,
    ) -> Result<bool, Fault> {
        let mut params = Params::default();
        params.set("path", ParamValue::Text(path.to_string_lossy().into_owned()));
        settings.iter().for_each(|(field, text)| params.set(field, ParamValue::Text((*text).to_owned())));
        contents.into_iter().for_each(|contents| params.set("content", ParamValue::Bytes(contents)));
        let built = (crate::kinds::file::INFO.build)(&mut params, &BuildContext::new(&self.host.0, &self.source.name));
        let file = built.map_err(|problems| Fault::path("write", path, &problems[0].message))?.resource;
        match ready(file.check(CheckContext::for_cause(context.cause)).await?, path)? {
            Some(repair) => Ok(repair.apply(context.clone()).await? != Applied::Unchanged),
            None => Ok(false),
        }
    }
}

/// The drift of a file that has to be written now.
fn ready<D>(result: CheckResult<D>, path: &Path) -> Result<Option<D>, Fault> {
    match result {
        CheckResult::Converged => Ok(None),
        CheckResult::Drifted(drift) => Ok(Some(drift)),
        CheckResult::Deferred(wait) => Err(Fault::path("write", path, format!("it waits for {wait}"))),
        CheckResult::Unknown(why) => Err(Fault::path("write", path, why)),
    }
}
