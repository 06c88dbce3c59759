//! Looks up kinds, and explains missing ones.

use std::borrow::Cow;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, closest_word};
use mgmt_resources::KindInfo;

use crate::assemble::foreign_words;

/// The table of supported kinds.
#[derive(Clone, Copy)]
pub(super) struct KindTable<'k>(pub(super) &'k [&'static KindInfo]);

/// The kind of the vertices that stand for a module or a class, or for items that are not known yet.
pub(super) static JUNCTION: &KindInfo = &mgmt_resources::kinds::noop::INFO;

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
    ("docker:", ""),
    ("esphome", ""),
    ("exit", ""),
    ("firewalld", "`exec`"),
    ("ftp:", ""),
    ("fwattr", ""),
    ("fwupd:", ""),
    ("git:", "`exec`"),
    ("graph", ""),
    ("gsettings", "`exec`"),
    ("gzip", "`archive`"),
    ("hetzner:", ""),
    ("http:", ""),
    ("json:", "`exec` or `file`"),
    ("modprobe", "`exec`"),
    ("net", "`file` and `svc`"),
    ("nspawn", "`svc` with systemd-nspawn@NAME"),
    ("panic", ""),
    ("password", ""),
    ("pippet", ""),
    ("print", "`msg`"),
    ("remote", ""),
    ("schedule", ""),
    ("ssh:", "`line`"),
    ("tar", "`archive`"),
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
        self.0.iter().find(|info| info.name == kind).copied()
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
            return GraphProblem::error(location, "", format!("'{printable}' is a module of Ansible, not a kind"))
                .hint(format!("write the kind 'ansible' with `module: {printable}` and `args`"));
        }
        let names = || self.0.iter().map(|info| info.name);
        let mut hint = format!("known kinds: {}", names().collect::<Vec<_>>().join(", "));
        if let Some(suggestion) = closest_word(kind, names()) {
            hint = format!("did you mean '{suggestion}'? {hint}");
        }
        GraphProblem::error(location, "", format!("unknown kind '{printable}'")).hint(hint)
    }
}
