//! Looks up kinds, and explains missing ones.

pub(super) mod folder;
pub(super) mod manifest;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, closest_word};
use mgmt_resources::KindInfo;
use mgmt_resources::kinds::script::LIBRARY;
use parking_lot::Mutex;

use crate::assemble::foreign_words;

/// The table of supported kinds.
#[derive(Clone, Copy)]
pub(super) struct KindTable<'k> {
    pub(super) built_in: &'k [&'static KindInfo],
    pub(super) found: &'k FoundKinds,
}

/// The result of the search for a kind in the folders of a site.
#[derive(Clone, Copy)]
pub(super) enum FoundKind {
    NotInSite,
    /// Its problems are reported.
    Invalid,
    Own(&'static KindInfo),
}

/// The searches of one expansion, by name, each with the place of the first use.
#[derive(Default)]
pub(super) struct FoundKinds {
    by_name: Mutex<BTreeMap<String, (FoundKind, SourceLocation)>>,
    /// Where the searches have begun.
    directories: Mutex<BTreeSet<PathBuf>>,
}

impl FoundKinds {
    pub(super) fn add_directory(&self, directory: &Path) {
        self.directories.lock().insert(directory.to_owned());
    }

    /// The kinds that the site has folders for, also those that no file uses.
    fn folder_names(&self) -> BTreeSet<String> {
        let directories = self.directories.lock();
        directories.iter().flat_map(|directory| folder::folder_names(directory)).collect()
    }

    /// # Errors
    /// The place at which the name has another meaning.
    pub(super) fn insert(&self, name: &str, found: FoundKind, place: SourceLocation) -> Result<(), SourceLocation> {
        let (first, first_place) = *self.by_name.lock().entry(name.to_owned()).or_insert((found, place));
        match (first, found) {
            (FoundKind::Own(first), FoundKind::Own(other)) if std::ptr::eq(first, other) => Ok(()),
            (FoundKind::Invalid, _) | (_, FoundKind::Invalid) | (FoundKind::NotInSite, FoundKind::NotInSite) => Ok(()),
            _ => Err(first_place),
        }
    }

    pub(super) fn is_invalid(&self, name: &str) -> bool {
        matches!(self.by_name.lock().get(name), Some((FoundKind::Invalid, _)))
    }

    pub(super) fn own(&self) -> Vec<&'static KindInfo> {
        self.by_name
            .lock()
            .values()
            .filter_map(|(found, _)| if let FoundKind::Own(info) = found { Some(*info) } else { None })
            .collect()
    }
}

/// The kind of the vertices that stand for a module or a class, or for items that are not known yet.
pub(super) static JUNCTION: &KindInfo = &mgmt_resources::kinds::flow::noop::INFO;

/// Kinds of the original mgmt that are not supported, with alternatives. `x:` covers every kind with this prefix.
const UNSUPPORTED_KINDS: &[(&str, &str)] = &[
    ("augeas", "`file` or `line`"),
    ("aws:", ""),
    ("bmc:", ""),
    ("cloudflare:", ""),
    ("config:", ""),
    ("consul:", ""),
    ("deploy:", ""),
    ("dhcp:", ""),
    ("docker:", "`docker_container`, or `ansible` with a Docker module"),
    ("esphome", ""),
    ("exit", ""),
    ("firewalld", "`firewalld_rule`"),
    ("ftp:", ""),
    ("fwattr", ""),
    ("fwupd:", ""),
    ("git:", "`git`"),
    ("graph", ""),
    ("gsettings", "`exec`"),
    ("gzip", "`exec` to pack, or `archive` to unpack"),
    ("hetzner:", ""),
    ("http:", ""),
    ("json:", "`exec` or `file`"),
    ("modprobe", "`kernel_module`"),
    ("net", "`file` and `svc`"),
    ("nspawn", "`svc` with systemd-nspawn@NAME"),
    ("panic", ""),
    ("pippet", ""),
    ("print", "`msg`"),
    ("remote", ""),
    ("schedule", ""),
    ("ssh:", "`authorized_keys` of `user`"),
    ("tar", "`exec` to pack, or `archive` to unpack"),
    ("test", "`noop`"),
    ("tftp:", ""),
    ("value", ""),
    ("virt", ""),
    ("virt:", ""),
];

impl KindTable<'_> {
    /// The canonical name of a kind: lower case, aliases resolved.
    pub(super) fn canonical(text: &str) -> Cow<'_, str> {
        let lower = if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            Cow::Owned(text.to_ascii_lowercase())
        } else {
            Cow::Borrowed(text)
        };
        if lower == "service" { Cow::Borrowed("svc") } else { lower }
    }

    /// The kind with this canonical name.
    pub(super) fn get(&self, kind: &str) -> Option<&'static KindInfo> {
        let found = self.found.by_name.lock().get(kind).map(|(found, _)| *found);
        match found {
            Some(FoundKind::Own(info)) => Some(info),
            Some(FoundKind::Invalid) => None,
            Some(FoundKind::NotInSite) | None => self.shipped(kind),
        }
    }

    /// The kind that this program has under the name.
    pub(super) fn shipped(&self, kind: &str) -> Option<&'static KindInfo> {
        let built_in = self.built_in.iter().find(|info| info.name == kind).copied();
        built_in.or_else(|| LIBRARY.iter().find(|entry| entry.name == kind).map(folder::library_kind))
    }

    /// The problem to report for an unknown kind.
    pub(super) fn unknown_kind_problem(&self, kind: &str, location: SourceLocation) -> GraphProblem {
        let printable = Printable(kind);
        let unsupported = UNSUPPORTED_KINDS.iter().find(|(name, _)| {
            *name == kind || (name.ends_with(':') && (kind.starts_with(name) || kind == name.trim_end_matches(':')))
        });
        if let Some((_, alternative)) = unsupported {
            let hint = (!alternative.is_empty()).then(|| format!("use {alternative}"));
            return GraphProblem::error(location, "", format!("the kind '{printable}' is not supported")).hint(hint);
        }
        if let Some(here) = foreign_words::kind_remedy(kind) {
            let message = format!("the kind '{printable}' belongs to another tool");
            return GraphProblem::error(location, "", message)
                .hint(format!("write '{here}'; `mgmt explain {here}` lists its parameters"));
        }
        if kind.split('.').count() >= 3 {
            return GraphProblem::error(location, "", format!("'{printable}' is an Ansible module, not a kind"))
                .hint(format!("write the kind 'ansible' with `module: {printable}` and `args`"));
        }
        let own = self.found.folder_names();
        let shipped = self.built_in.iter().map(|info| info.name).chain(LIBRARY.iter().map(|it| it.name));
        let mut names: Vec<&str> = shipped.collect();
        names.extend(own.iter().map(String::as_str).filter(|name| *name != kind));
        let mut hint = "`mgmt explain` lists the kinds".to_owned();
        if let Some(suggestion) = closest_word(kind, names) {
            hint = format!("did you mean '{suggestion}'? {hint}");
        }
        GraphProblem::error(location, "", format!("unknown kind '{printable}'")).hint(hint)
    }
}
