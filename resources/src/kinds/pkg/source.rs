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
mod others;
mod parameters;
mod pin;
mod policy;
mod remarks;

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Disturbance, Drift, Fault, PlannedEffect,
    PlannedEffects, Resource, ResourceTraits, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::HostRef;
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::paths::resolver;
use tempfile::TempDir;

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamValue, Params};
use crate::kinds::file::edited::PartlyManagedFile;
use crate::kinds::pkg::work::{drifted, until_stopped};
use crate::objects::{Declaration, Evidence, ManagedObject};
use crate::traits::KindTraits;

use definition::{PINS_DIRECTORY, SourceDefinition, Verification, pin_paths_of, read, server_of, writer_of};
use dry_run::{LISTS_DIRECTORY, StagedSources};
use key::SigningKey;
use others::{ArrangedSources, OtherFile, Surroundings};
use pin::{ChosenPin, MAIN_PINS_FILE, PinChoice};
use policy::AptView;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg_source",
    traits: KindTraits {
        is_reversible: true,
        content_fields: &["url", "options"],
        private_fields: &["key_url"],
        ..KindTraits::CAUTIOUS
    },
    summary: "adds an apt repository or a dnf (yum) repository, with its signing key and pin",
    notes: "\
With apt, manages /etc/apt/sources.list.d/mgmt-NAME.sources, /etc/apt/keyrings/mgmt-NAME.gpg and
/etc/apt/preferences.d/zzzz-mgmt-NAME.pref. The key is trusted only for this repository. With dnf, manages
/etc/yum.repos.d/mgmt-NAME.repo and /etc/pki/rpm-gpg/mgmt-NAME.asc. Without a key, the host's trusted keys apply.

For the Ubuntu PPA `ppa:OWNER/NAME`, set `url` to `https://ppa.launchpadcontent.net/OWNER/NAME/ubuntu`, and copy the
signing key from the PPA's page into `key`.

mgmt tests a new or changed repository in a temporary directory before writing the files and refreshing the package
lists. If the lists cannot be fetched or verified, the resource fails and changes nothing. `mgmt plan` does not test new
or changed repositories. dnf verifies packages rather than lists, so a wrong key fails only at installation, unless
`options` includes `repo_gpgcheck: 1`. Keys that dnf imported remain in rpm's database.

mgmt configures all repositories before installing packages. However, `pkg[ca-certificates]` is installed before HTTPS
repositories are configured. Use `after` if a repository needs another package or a file, such as a password in
/etc/apt/auth.conf.d.

## Existing repositories

If another file defines the same repository, mgmt takes over by commenting out that entry. When comparing repositories,
mgmt ignores the file format, the key, HTTP versus HTTPS, and trailing slashes. If the old entry has extra suites,
components or `deb-src`, mgmt keeps those enabled. With dnf, mgmt takes over any .repo section with the same name or
`baseurl`.

If you later set `state: absent` or point the resource at another repository, mgmt uncomments the old entry, and warns
that the old repository is still active. To keep the old repository from returning, first delete the commented-out
entry.

apt requires the same key for all entries of a suite. Suppose another file has a `deb-src` line for your suite. If your
resource has no key, mgmt uses the `deb-src` line's `Signed-By` key. If your resource has a key, the `deb-src` line must
have the same key or no `Signed-By`.

If the old entry provided an architecture that the host uses, such as i386, the resource fails when `architectures`
omits it.

## apt pinning

By default, `pin_priority` applies to all packages from the server in `url`. If the host uses several repositories from
that server, such as trixie and trixie-backports, mgmt pins only this repository, by its origin, label, suite and
components. Such a pin cannot cover a component that has no packages yet, so mgmt pins that component once a check finds
packages in it.

mgmt tests a new pin with `apt-cache policy`, and rejects the pin if it would change another repository's priority. A
version pin, such as `pin: version 2.*`, is not rejected, because it is meant to apply to every repository.

The host's existing pins normally override the resource's pin. However, a pin for specific packages always overrides a
general pin (`Package: *`). mgmt warns if the resource's pin is overridden.

A low `pin_priority` is meant to keep packages out, so an overridden pin can be an error. With a priority below 500,
mgmt refuses to add a general pin that another pin would override with a higher priority. With a negative priority, the
resource fails if its pin is overridden for even one package version. `APT::Default-Release` can also override a general
pin, and mgmt does not warn about that.

## Renewed and expired keys

With apt, mgmt downloads the repository's signature each time it checks the resource, even in a plan run as root. If apt
rejects the signature, mgmt downloads `key_url` again, so new subkeys and extended expiry dates are picked up
automatically. If apt still rejects the signature, the resource reports an error, but `pkg` resources still run. If the
repository's server is unreachable, mgmt only logs the problem. With dnf, delete /etc/pki/rpm-gpg/mgmt-NAME.asc to make
mgmt download the key again.

## Removing and renaming

`state: absent` removes the resource's files and restores the entries that mgmt commented out in other files. With
`state: absent` and `url`, mgmt also comments out other files' entries for that URL. Files in which mgmt restored an
entry are exempt. Packages stay installed.

After you rename the resource, the pin file with the old name stays active. To remove the old pin, prune the old
resource, or declare the old name with `state: absent` and no `url`.",
    watches: "\
Watches the resource's files, `key_file`, other repositories and pins, and each `apt-get update`. A rejected signature
is rechecked every 15 minutes. Ignores notifications.",
    undo: "\
A rollback restores the repository, key and pin files, but leaves packages installed. `mgmt undo PATH` restores an
earlier version of one file.",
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
    task_examples: "",
    fields: parameters::FIELDS,
    rare_fields: &["trusted", "architectures", "types", "pin", "pin_packages", "options", "provider"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let removal = Declaration::absent(INFO.name, context.original_name, params, &["provider"]);
    let (source, key) = parameters::parse(params, context)?;
    let mut relations = parameters::relations(&source, key.as_ref());
    // No stamp: after a rename, the new source disables its entry in this file.
    let evidence = Evidence::Marker(definition::HEADER.trim_end().to_owned(), vec![source.path()]);
    relations.objects =
        [ManagedObject::at(&source.path(), evidence).removed_by(removal).unwanted_if(source.is_absent)].into();
    let has_sources = |path: &&PathBuf| source.source_places().iter().any(|place| path.starts_with(place));
    let managed_files = context.graph_paths.owned.iter().filter(has_sources).cloned().collect();
    let has_secret = context.privacy.secrets.is_some();
    let resource =
        PkgSource { source: Arc::new(source), key, managed_files, has_secret, host: HostRef(Arc::clone(context.host)) };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() })
}

/// Sources are written one at a time, because each is checked together with the files of the others.
static WRITING: tokio::sync::RwLock<()> = tokio::sync::RwLock::const_new(());
/// No event tells that a maker has mended its signature.
const SIGNATURE_RETRY_DELAY: Duration = Duration::from_secs(900);

#[derive(Debug, PartialEq)]
struct PkgSource {
    source: Arc<SourceDefinition>,
    key: Option<SigningKey>,
    /// The files with sources that resources of the graph own.
    managed_files: BTreeSet<PathBuf>,
    /// Whether the file with the source is for root only.
    has_secret: bool,
    host: HostRef,
}

/// What one of the three files has to contain.
#[derive(Debug, Clone)]
enum WantedFile {
    Absent,
    Contents(Vec<u8>),
    /// A key that has to be fetched or written first, or a pin that follows from lists which the host lacks.
    Unread,
}

#[derive(Debug, Default)]
struct SourceDrift {
    differences: Vec<String>,
    effects: Vec<(PathBuf, PlannedEffect)>,
    change: Option<ContentChange>,
    /// Whether the repair has to read the source, even if it has done so before.
    needs_dry_run: bool,
}

/// The contents of the files, once the tool has accepted them.
struct VerifiedFiles {
    sources: ArrangedSources,
    key: Option<Vec<u8>>,
    pin: Option<ChosenPin>,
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
                false => ("has a different owner or mode", PlannedEffect::File),
            },
            (Some(_), _) => ("differs", PlannedEffect::File),
        };
        self.differences.push(format!("{part} {words}"));
        self.effects.push((path, effect));
        Ok(())
    }

    /// Tells other sources in a plan which servers gain or lose this one.
    fn add_servers(&mut self, source: &SourceDefinition) -> Result<(), Fault> {
        let present = read(&source.path())?.unwrap_or_default();
        let earlier = apt_entries::entries(&source.path(), &String::from_utf8_lossy(&present));
        let removed = earlier.first().map(|entry| lists_of_server(&entry.url, REMOVED_LISTS));
        let added = (!source.is_absent).then(|| lists_of_server(&source.url, ADDED_LISTS));
        self.effects.extend(removed.into_iter().chain(added).map(|it| (it.join(&source.name), PlannedEffect::File)));
        Ok(())
    }

    fn add_edits(&mut self, sources: &ArrangedSources) {
        for (OtherFile { path, .. }, version) in &sources.edits {
            self.differences.push(format!("{} {}", path.display(), version.difference));
            let pins = writer_of(path).into_iter().flat_map(pin_paths_of).filter(|pin| pin.exists());
            self.differences.extend(pins.map(|pin| format!("its pin {} stays in effect", pin.display())));
            self.effects.push((path.clone(), PlannedEffect::File));
        }
        if !self.differences.is_empty() {
            self.differences.extend_from_slice(&sources.warnings);
        }
    }
}

const ADDED_LISTS: &str = "added";
const REMOVED_LISTS: &str = "removed";

/// Stands for lists of a server among the effects of a plan. No file has this name.
fn lists_of_server(url: &str, change: &str) -> PathBuf {
    Path::new(LISTS_DIRECTORY).join(format!("{}_{change}", server_of(url)))
}

fn text_file(text: Option<String>) -> WantedFile {
    text.map_or(WantedFile::Absent, |text| WantedFile::Contents(text.into_bytes()))
}

/// The places of the pin, each with its text. The former place stays empty.
fn pin_files(source: &SourceDefinition, pin: Option<&ChosenPin>) -> Vec<(PathBuf, Option<String>)> {
    source.pin_paths().into_iter().zip([pin.map(|pin| pin.text.clone()), None]).collect()
}

/// The source, the pin and the edited files as one text, for a diff.
fn text_change(sources: &ArrangedSources, pin: Option<&ChosenPin>) -> Result<Option<ContentChange>, Fault> {
    let (source, mut before, mut after) = (&sources.source, Vec::new(), Vec::new());
    for (path, text) in [(source.path(), source.text(&source.key_path()))].into_iter().chain(pin_files(source, pin)) {
        before.extend(read(&path)?.unwrap_or_default());
        after.extend(text.unwrap_or_default().bytes());
    }
    for (OtherFile { path, .. }, version) in &sources.edits {
        // An address may contain a login, and a section of dnf a password.
        if !source.is_dnf() && !version.after.contains(&b'@') && mgmt_host::system::files::is_world_readable(path) {
            let title = format!("\n# {}\n", path.display());
            before.extend(title.bytes().chain(read(path)?.unwrap_or_default()));
            after.extend(title.as_bytes().iter().chain(&version.after));
        }
    }
    Ok((before != after).then_some(ContentChange { before: Some(before), after: Some(after), hidden: false }))
}

impl Resource for PkgSource {
    type Drift = SourceDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            disturbed_by: Disturbance::PackageTools,
            only_supplies_packages: true,
            configures_packages: true,
            ..ResourceTraits::PROVABLE
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (source, watches) = (&*self.source, &self.host.watches);
        let mut paths = Vec::from_iter(source.source_places().map(PathBuf::from));
        paths.extend([source.key_path()].into_iter().chain(source.pin_paths()));
        paths.extend(self.key_file().map(Path::to_owned));
        let mut guards = Vec::new();
        if self.has_signature() {
            paths.extend(["/etc/apt/keyrings", "/etc/apt/trusted.gpg.d"].map(PathBuf::from));
            // Each update sets the owner of this directory, also one that fails.
            guards.push(watches.watch_path(&Path::new(LISTS_DIRECTORY).join("partial"), signal)?);
        }
        if source.pin.is_some() {
            paths.extend([MAIN_PINS_FILE, PINS_DIRECTORY].map(PathBuf::from));
            guards.extend(self.host.packages.maintenance(source.provider).watch_lists(watches, signal)?);
        }
        for path in paths {
            guards.push(watches.watch_parts(&path, signal)?);
        }
        Ok(ResourceWatch::Guard(Box::new(guards)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<SourceDrift>, Fault> {
        self.source.check_usable()?;
        let planned = &context.planned_effects;
        let reading = WRITING.read().await;
        let sources = self.arrange(planned)?;
        let (source, mut drift) = (&sources.source, SourceDrift::default());
        drift.compare("source", source.path(), &text_file(source.text(&source.key_path())))?;
        let is_in_place = drift.differences.is_empty() && sources.edits.is_empty();
        if !drift.differences.is_empty() && !source.is_dnf() {
            drift.add_servers(source)?;
        }
        for warning in sources.warnings.iter().filter(|_| matches!(context.cause, Cause::First | Cause::Reload)) {
            tracing::warn!("{}[{}]: {warning}", INFO.name, source.name);
        }
        let key_writer = self.key_file().and_then(|path| planned.effect_on(path));
        if key_writer.is_none() {
            drift.compare("key", source.key_path(), &self.wanted_key(&sources)?)?;
        } else if !source.key_path().exists() {
            drift.compare("key", source.key_path(), &WantedFile::Unread)?;
        }
        let pin = Box::pin(compare_pin(&sources, is_in_place, &mut drift)).await?;
        drift.add_edits(&sources);
        if !drift.differences.is_empty() {
            drift.change = text_change(&sources, pin.as_ref())?;
            return drifted(drift);
        }
        drop(reading);
        // The selector of a pin depends on whether its server has other sources.
        let lists = lists_of_server(&source.url, if sources.shares_server() { REMOVED_LISTS } else { ADDED_LISTS });
        let selects_server = source.pin.as_ref().is_some_and(|pin| pin.selector.is_none());
        if let Some((_, _, resource)) = key_writer.or_else(|| planned.effect_below(&lists).filter(|_| selects_server)) {
            return Ok(CheckResult::Unknown(format!("{resource} would change first")));
        }
        // Other users cannot read the passwords of apt.
        if self.has_signature()
            && context.purpose.allows_guards()
            && rustix::process::geteuid().is_root()
            && let Some(result) = Box::pin(self.check_signature(source)).await?
        {
            return Ok(result);
        }
        let problem = pin.and_then(|pin| pin.problem);
        Ok(problem.map_or(CheckResult::Converged, |(severity, why)| CheckResult::reported_only(severity, why)))
    }

    async fn apply(&self, drift: SourceDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let writing = WRITING.write().await;
        let files =
            until_stopped(context, Box::pin(self.verify(&drift, &context.stop))).await.map_err(Fault::untouched)?;
        let mut done = Box::pin(self.write_files(files, context)).await?;
        drop(writing);
        if done.is_empty() {
            return Ok(Applied::Unchanged);
        }
        // The lock is fair, so sources that change together are all written before one refresh reads them.
        let _writing = WRITING.write().await;
        let tool = self.host.packages.maintenance(self.source.provider);
        // Packages watch the lists and not the pins: a deleted pin must be back before they choose a version.
        let has_new_pin = drift.effects.iter().any(|(path, _)| path.starts_with(PINS_DIRECTORY));
        if has_new_pin || self.source.is_dnf() || tool.lacks_lists() {
            // The dry run has read this source. Another one that is down is not its failure.
            done.push(match until_stopped(context, tool.refresh_lists()).await {
                Ok(()) => "lists refreshed".to_owned(),
                Err(fault) => fault.to_string(),
            });
        }
        Ok(Applied::changed(done.join("; ")))
    }
}

/// Adds the differences of the pin. The lists of the host tell about it only if the source `is_in_place`.
async fn compare_pin(
    sources: &ArrangedSources,
    is_in_place: bool,
    drift: &mut SourceDrift,
) -> Result<Option<ChosenPin>, Fault> {
    let (choice, known_count) = (PinChoice::read(sources)?, drift.differences.len());
    let pin = match &choice {
        Some(choice) if is_in_place => choice.choose(&AptView::default()).await?,
        choice => choice.as_ref().and_then(PinChoice::presume),
    };
    drift.needs_dry_run = choice.is_some() && pin.is_none();
    let mut unread = drift.needs_dry_run.then_some(WantedFile::Unread);
    for (part, (path, text)) in ["pin", "earlier pin"].into_iter().zip(pin_files(&sources.source, pin.as_ref())) {
        drift.compare(part, path, &unread.take().unwrap_or_else(|| text_file(text)))?;
    }
    if let Some(choice) = choice.filter(|_| drift.differences.len() > known_count) {
        drift.differences.extend(choice.precedence());
    }
    Ok(pin)
}

impl PkgSource {
    fn key_file(&self) -> Option<&Path> {
        self.key.as_ref()?.file()
    }

    /// Whether there is a signature that a check can fetch. dnf verifies packages instead.
    fn has_signature(&self) -> bool {
        !self.source.is_dnf() && !self.source.is_absent && self.source.verification != Verification::None
    }

    fn arrange(&self, planned: &PlannedEffects) -> Result<ArrangedSources, Fault> {
        let mut files = Vec::new();
        for path in self.source.other_files()? {
            if !matches!(planned.effect_on(&path), Some((_, PlannedEffect::Absent, _))) {
                files.extend(read(&path)?.map(|contents| (path, contents)));
            }
        }
        let key = self.key.as_ref().filter(|key| key.file().is_none_or(|path| planned.effect_on(path).is_none()));
        let fingerprints = key.map(SigningKey::fingerprints).transpose()?;
        let was_written = self.source.is_absent && self.verified()?.is_some();
        Surroundings { files, managed_files: &self.managed_files, fingerprints }.arrange(&self.source, was_written)
    }

    /// The result of the check if apt refuses the signature. It is no failure, which would block the updates from all
    /// other sources.
    async fn check_signature(&self, source: &SourceDefinition) -> Result<Option<CheckResult<SourceDrift>>, Fault> {
        let installed = read(&source.key_path())?.unwrap_or_default();
        let Some(why) = dry_run::signature_problem(source, &installed).await? else { return Ok(None) };
        let remedy = match self.renewed_key(&installed, &StopSignal::never()).await {
            Ok(Some(key)) if dry_run::signature_problem(source, &key).await?.is_none() => {
                return Ok(Some(CheckResult::Drifted(SourceDrift {
                    differences: vec![
                        "key no longer verifies the source, and the vendor has published a renewed key".to_owned(),
                    ],
                    effects: vec![(source.key_path(), PlannedEffect::File)],
                    change: None,
                    needs_dry_run: true,
                })));
            }
            Ok(_) => "Get the current key from the vendor".to_owned(),
            Err(fault) => format!("Its key cannot be renewed: {fault}"),
        };
        let deferral =
            Deferral::new(Reason::ReportedOnlyError, format!("apt cannot verify this source: {why}. {remedy}"));
        Ok(Some(CheckResult::Deferred(Deferral { ask_again: Some(SIGNATURE_RETRY_DELAY), ..deferral })))
    }

    /// The key at its origin, if that is not the `known` one.
    async fn renewed_key(&self, known: &[u8], stop: &StopSignal) -> Result<Option<Vec<u8>>, Fault> {
        let Some(key) = &self.key else { return Ok(None) };
        Ok(Some(key.fetch(stop).await?).filter(|key| key != known))
    }

    /// The digests of the key and of the source that the last dry run has accepted.
    fn verified(&self) -> Result<Option<String>, Fault> {
        let record = self.host.saved_state.get(INFO.name, &self.source.name);
        let record = record.map_err(|error| Fault::new(format!("cannot read the saved state: {error}")))?;
        Ok(record.map(String::from_utf8_lossy_owned))
    }

    fn wanted_key(&self, others: &ArrangedSources) -> Result<WantedFile, Fault> {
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

    /// Lets the tool read the source, and renews the key if that needs it. Returns the directory of the lists.
    async fn dry_run(
        &self,
        source: &SourceDefinition,
        key: &mut Option<Vec<u8>>,
        stop: &StopSignal,
    ) -> Result<TempDir, Fault> {
        let known = key.as_deref().unwrap_or_default();
        let fault = match dry_run::read_source(source, known).await {
            Ok(lists) => return Ok(lists),
            Err(fault) => fault,
        };
        match self.renewed_key(known, stop).await {
            Ok(Some(renewed)) => dry_run::read_source(source, key.insert(renewed)).await,
            Ok(None) => Err(fault),
            Err(further) => Err(Fault::new(format!("{fault}; {further}"))),
        }
    }

    /// Finds the contents of all files, and lets the tool judge them.
    async fn verify(&self, drift: &SourceDrift, stop: &StopSignal) -> Result<VerifiedFiles, Fault> {
        let sources = self.arrange(&PlannedEffects::none())?;
        let source = &sources.source;
        let mut key = match (self.wanted_key(&sources)?, &self.key) {
            (WantedFile::Contents(key), _) => Some(key),
            (WantedFile::Unread, Some(key)) => Some(key.fetch(stop).await?),
            _ => None,
        };
        let Some(text) = source.text(&source.key_path()) else {
            // A source that has broken apt can always be removed, but nothing that would break it is given back.
            if !source.is_dnf() && !sources.edits.is_empty() {
                StagedSources::new(&sources).await?;
            }
            return Ok(VerifiedFiles { sources, key, pin: None });
        };
        let record = |key: Option<&[u8]>| format!("{} {}", short_digest(key.unwrap_or_default()), short_digest(&text));
        // Damaged files are repaired also while the server is down.
        let lists = match drift.needs_dry_run || self.verified()? != Some(record(key.as_deref())) {
            true => Some(self.dry_run(source, &mut key, stop).await?),
            false => None,
        };
        let pin = if source.is_dnf() { None } else { self.verify_beside_others(&sources, lists).await? };
        let saved = self.host.saved_state.save(INFO.name, &source.name, record(key.as_deref()).as_bytes());
        saved.map_err(|error| Fault::new(format!("cannot save the state: {error}")))?;
        Ok(VerifiedFiles { sources, key, pin })
    }

    /// Lets apt read all sources together, and chooses the pin that fits them.
    async fn verify_beside_others(
        &self,
        sources: &ArrangedSources,
        lists: Option<TempDir>,
    ) -> Result<Option<ChosenPin>, Fault> {
        let staged = StagedSources::new(sources).await?;
        let Some(choice) = PinChoice::read(sources)? else { return Ok(None) };
        let tool = self.host.packages.maintenance(self.source.provider);
        if lists.is_some()
            && choice.may_reach_others()
            && tool.lacks_lists()
            && let Err(fault) = tool.refresh_lists().await
        {
            tracing::warn!(
                "the pin of {} is only checked against sources whose package lists are available: {fault}",
                self.source.name
            );
        }
        let view = AptView(staged.link_lists(lists.as_ref().map(TempDir::path))?);
        Ok(Some(choice.choose(&view).await?.unwrap_or_else(|| choice.without_packages())))
    }

    /// Returns what was done.
    async fn write_files(&self, files: VerifiedFiles, context: &ApplyContext) -> Result<Vec<String>, Fault> {
        let VerifiedFiles { sources: ArrangedSources { source, edits, .. }, key, pin } = files;
        // In this order, the tool never finds a source twice, or without its key or pin.
        let mut parts = vec![("key", source.key_path(), key)];
        parts.extend(
            pin_files(&source, pin.as_ref())
                .into_iter()
                .map(|(path, text)| ("pin", path, text.map(String::into_bytes))),
        );
        let (mut first, mut last): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|(_, _, contents)| contents.is_some());
        let own = ("source", source.path(), source.text(&source.key_path()).map(String::into_bytes));
        if source.is_absent { &mut first } else { &mut last }.insert(0, own);
        let mut done = Vec::new();
        for (part, path, contents) in first {
            let result = self.write(part, &path, contents, context).await;
            done.extend(result.map_err(|fault| fault.after_change(!done.is_empty()))?);
        }
        for (file, version) in edits {
            done.push(format!("{} {}", version.change, file.path.display()));
            let path = resolver::real_path(&file.path).map_err(|error| Fault::path("read", &file.path, error))?;
            let file = PartlyManagedFile::new(&path, file, &BuildContext::new(&self.host.0, &source.name));
            file.edit_now(context).await?;
        }
        for (part, path, contents) in last {
            let result = self.write(part, &path, contents, context).await;
            done.extend(result.map_err(|fault| fault.after_change(!done.is_empty()))?);
        }
        // Until here, the record tells a further attempt that there may be entries to give back.
        if source.is_absent {
            let removed = self.host.saved_state.remove(INFO.name, &source.name);
            removed.map_err(|error| Fault::new(format!("cannot remove the saved state: {error}")))?;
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
        let mode = if self.has_secret && path == self.source.path() { "0600" } else { "0644" };
        let settings = [("state", "exists"), ("mode", mode), ("owner", "0")];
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
        match file.check(CheckContext::for_cause(context.cause)).await? {
            CheckResult::Converged => Ok(false),
            CheckResult::Drifted(repair) => Ok(repair.apply(context.clone()).await? != Applied::Unchanged),
            CheckResult::Deferred(wait) => Err(Fault::path("write", path, format!("waiting for {wait}"))),
            CheckResult::Unknown(why) => Err(Fault::path("write", path, why)),
        }
    }
}
