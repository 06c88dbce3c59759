//! The other files with sources: what a source takes over from them, gives back to them, and has to share with them.
//! Reads the host, and changes nothing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;

use crate::kinds::file::edited::{EditedVersion, FileEdit};
use crate::kinds::pkg::source::apt_entries::{self, Entry, entries, members};
use crate::kinds::pkg::source::definition::{SourceDefinition, Verification, read, server_of, writer_of};
use crate::kinds::pkg::source::openpgp::parse_keys;
use crate::kinds::pkg::source::{dnf_sections, remarks};

/// dpkg has this file only on a host with several architectures.
const ARCHITECTURES_FILE: &str = "/var/lib/dpkg/arch";

/// One character for each byte keeps comments in any encoding. The additions are ASCII.
fn decode(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Another file with sources, which must not repeat this one.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct OtherFile {
    pub(super) source: SourceDefinition,
    pub(super) path: PathBuf,
    /// If the source gives back what it has taken over: the sources of other resources, which keep their parts of that.
    pub(super) heirs: Option<Vec<SourceDefinition>>,
}

impl OtherFile {
    /// The text as if the source had never taken anything; `None` if it gives nothing back.
    fn restored(&self, text: &str) -> Option<String> {
        let (name, path) = (self.source.name.as_str(), &self.path);
        remarks::split_at_last(text, &[name])?;
        let heirs = self.heirs.as_ref()?.iter().filter(|heir| heir.path() != *path);
        if self.source.is_dnf() {
            return Some(dnf_sections::restored(name, text));
        }
        let names: Vec<_> = heirs.clone().map(|heir| heir.name.as_str()).chain([name]).collect();
        Some(
            heirs.fold(apt_entries::restored(&names, path, text), |text, heir| apt_entries::without(heir, path, &text)),
        )
    }

    /// Warns if the file has a source after the repair only because that was given back.
    fn warning(&self, before: &str, after: &str) -> Option<String> {
        let (source, path) = (&self.source, &self.path);
        let (earlier, mut back) = (entries(path, before), entries(path, after));
        back.retain(|entry| entry.overlaps(source) || !earlier.iter().any(|whole| entry.is_part_of(whole)));
        let taken = |text: &str| text.matches(&remarks::taken_over(&source.name)).count();
        let is_back = if source.is_dnf() {
            taken(after) < taken(before) || self.without(after) != after
        } else {
            !back.is_empty()
        };
        let how = if back.iter().any(Entry::is_trusted) { ", without signature verification" } else { "" };
        is_back.then(|| {
            format!(
                "the entry restored in {} keeps the source active{how}. To disable the source, delete that entry",
                path.display()
            )
        })
    }

    fn without(&self, text: &str) -> String {
        match self.source.is_dnf() {
            true => dnf_sections::without(&self.source, text),
            false => apt_entries::without(&self.source, &self.path, text),
        }
    }
}

impl FileEdit for OtherFile {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let (text, source) = (decode(before.unwrap_or_default()), &self.source);
        let (mark, disabled) = (remarks::given_back(&source.name), self.without(&text));
        let after = match (self.restored(&text), source.is_absent) {
            (Some(restored), true) if self.without(&restored) == restored => restored,
            (Some(restored), true) => mark + &restored,
            (Some(restored), false) => self.without(&restored),
            (None, true) if text.contains(&mark) => return Ok(None),
            (None, _) if disabled == text => return Ok(None),
            (None, _) => self.without(&text.replace(&mark, "")),
        };
        let (difference, change) = if disabled == text {
            ("has entries that mgmt disabled, wanted restored", "entries restored in")
        } else if source.is_dnf() || entries(&self.path, &text).iter().any(|entry| entry.overlaps(source)) {
            ("has the same source, wanted disabled there", "disabled in")
        } else {
            ("has other entries for the same suite, for which apt needs the same key", "key shared with")
        };
        let bytes = || after.chars().filter_map(|c| u8::try_from(c).ok()).collect();
        Ok((after != text).then(|| EditedVersion { after: bytes(), difference, change }))
    }
}

/// The facts that are gathered before the other files are judged.
pub(super) struct Surroundings<'a> {
    pub(super) files: Vec<(PathBuf, Vec<u8>)>,
    /// The files that resources of the graph own.
    pub(super) managed_files: &'a BTreeSet<PathBuf>,
    /// Those of the key of the source; `None` if it has none, or a plan cannot know them.
    pub(super) fingerprints: Option<BTreeSet<String>>,
}

/// All sources, as they will be after a repair.
pub(super) struct ArrangedSources {
    /// With the keys that it shares.
    pub(super) source: SourceDefinition,
    pub(super) contents: Vec<(PathBuf, Vec<u8>)>,
    pub(super) edits: Vec<(OtherFile, EditedVersion)>,
    pub(super) warnings: Vec<String>,
}

impl ArrangedSources {
    pub(super) fn shares_server(&self) -> bool {
        let mut others = self.contents.iter().flat_map(|(path, bytes)| entries(path, &decode(bytes)));
        others.any(|entry| entry.has_binaries() && server_of(&entry.url) == server_of(&self.source.url))
    }
}

impl Surroundings<'_> {
    /// Fits the source in. Entries are given back only when it changes or goes, so edits of their rests stay until then.
    pub(super) fn arrange(&self, source: &SourceDefinition, was_written: bool) -> Result<ArrangedSources, Fault> {
        let present = read(&source.path())?;
        if source.is_absent {
            // Earlier releases have used one remark also for what an absent source has disabled.
            let disables = !source.url.is_empty() || source.is_dnf();
            return self.arrange_with(source, (present.is_some() || was_written || !disables).then(|| self.heirs()));
        }
        match self.arrange_with(source, None) {
            Ok(same) if same.source.text(&source.key_path()).map(String::into_bytes) == present => Ok(same),
            _ => self.arrange_with(source, Some(self.heirs())),
        }
    }

    fn heirs(&self) -> Vec<SourceDefinition> {
        let written =
            self.files.iter().filter_map(|(path, bytes)| Some((writer_of(path)?, entries(path, &decode(bytes)))));
        written.flat_map(|(name, entries)| entries.into_iter().map(move |entry| entry.into_source(name))).collect()
    }

    fn arrange_with(
        &self,
        source: &SourceDefinition,
        heirs: Option<Vec<SourceDefinition>>,
    ) -> Result<ArrangedSources, Fault> {
        let mut file = OtherFile { source: source.clone(), path: PathBuf::new(), heirs };
        for (path, bytes) in self.files.iter().filter(|_| !source.is_dnf() && !source.is_absent) {
            file.path.clone_from(path);
            let text = decode(bytes);
            let has_own_key = entries(path, &text).iter().any(|entry| entry.signed_by() == source.key_path().to_str());
            for entry in entries(path, &file.restored(&text).unwrap_or(text)) {
                let Some(suite) = entry.suite_in(source) else { continue };
                check_architectures(source, path, &entry)?;
                if entry.is_covered_by(source) || (has_own_key && source.verification == Verification::OwnKey) {
                    continue;
                }
                // A key that the host has chosen counts more than its copy in the file of another resource.
                if let Some(key) = self.key_to_share(source, path, &entry)?
                    && (writer_of(path).is_none() || !file.source.shared_keys.contains_key(suite))
                {
                    file.source.shared_keys.insert(suite.clone(), key.to_owned());
                }
            }
        }
        let (mut contents, mut edits, mut warnings) = (self.files.clone(), Vec::new(), Vec::new());
        for (path, bytes) in &mut contents {
            file.path.clone_from(path);
            let (text, version) = (decode(bytes), file.new_version(Some(bytes))?);
            warnings.extend(file.warning(&text, &decode(version.as_ref().map_or(&bytes[..], |it| &it.after[..]))));
            let Some(version) = version else { continue };
            // Another source of the graph accepts the key of its suite.
            let is_contested = match writer_of(path) {
                Some(_) => entries(path, &text).iter().any(|entry| entry.overlaps(source)),
                None => file.without(&text) != text,
            };
            if is_contested && self.managed_files.contains(path) {
                let remedy = "another resource manages that file: declare the source in only one resource. If the \
                     other resource removes the source, order this resource `after` it";
                return Err(Fault::new(format!("{} has the same source, and {remedy}", path.display())));
            }
            bytes.clone_from(&version.after);
            edits.push((file.clone(), version));
        }
        Ok(ArrangedSources { source: file.source, contents, edits, warnings })
    }

    /// The key that the source takes from an entry which stays in its suite. Fails if they cannot agree on one.
    fn key_to_share<'e>(
        &self,
        source: &SourceDefinition,
        path: &Path,
        entry: &'e Entry,
    ) -> Result<Option<&'e str>, Fault> {
        let key = entry.signed_by().filter(|key| Path::new(key) != source.key_path());
        let remedy = match (source.verification, entry.is_trusted(), key) {
            (Verification::KeysOfHost, false, _) | (Verification::None, true, _) => return Ok(key),
            (Verification::OwnKey, _, None) => return Ok(None),
            (Verification::OwnKey, _, Some(key)) if self.is_own_key(key)? => {
                return Ok(self.managed_files.contains(path).then_some(key));
            }
            (Verification::OwnKey, ..) => "with different keys. Omit the key to use those keys",
            (Verification::KeysOfHost, ..) => "without verification. Specify the source's key",
            (Verification::None, ..) => "with verification. Omit `trusted`",
        };
        Err(Fault::new(format!(
            "apt requires the same verification for all entries of a suite, but {} has an entry for this suite \
             {remedy}, or take over that entry with `components` and `types`",
            path.display()
        )))
    }

    /// Whether a `Signed-By` trusts the same keys as the source. It has a key as text, or paths and fingerprints.
    fn is_own_key(&self, signed_by: &str) -> Result<bool, Fault> {
        let Some(own) = &self.fingerprints else { return Ok(true) };
        let fingerprints = |file: &[u8]| parse_keys(file).unwrap_or_default().into_iter().map(|key| key.fingerprint);
        let mut found: BTreeSet<_> = fingerprints(signed_by.replace('.', "").as_bytes()).collect();
        if found.is_empty() {
            for member in members(signed_by) {
                match member.starts_with('/') {
                    true => found.extend(fingerprints(&read(Path::new(&member))?.unwrap_or_default())),
                    false => found.extend([member.to_ascii_uppercase()]),
                }
            }
        }
        Ok(found == *own)
    }
}

/// Fails if the host would lose the packages of an architecture with this entry.
fn check_architectures(source: &SourceDefinition, path: &Path, entry: &Entry) -> Result<(), Fault> {
    if source.architectures.is_empty() || !entry.overlaps(source) {
        return Ok(());
    }
    let of_host = members(&decode(&read(Path::new(ARCHITECTURES_FILE))?.unwrap_or_default()));
    let Some(lost) = of_host.iter().find(|it| entry.serves(it) && !source.architectures.contains(it)) else {
        return Ok(());
    };
    Err(Fault::new(format!(
        "{} has the same source also for {lost}: add that to `architectures`, or remove that entry",
        path.display()
    )))
}
