//! Describes a script kind for `mgmt explain`: the notes of its author, and what its manifest declares.

use std::collections::{BTreeMap, BTreeSet};

use super::manifest::{Manifest, fill_in};
use crate::kind::{UNDO_HEADING, WATCHES_HEADING};

/// The texts of the same names in the table entry.
pub(super) struct Description {
    pub(super) notes: String,
    pub(super) watches: String,
    pub(super) undo: String,
}

impl Description {
    pub(super) fn of(manifest: &Manifest) -> Self {
        let (needs, declared) =
            (sentence(manifest, "This kind requires", &manifest.needs.programs), declared_watches(manifest));
        let (mut notes, mut watches, mut undo) = (Vec::new(), vec![&*declared], Vec::new());
        let mut section = &mut notes;
        for paragraph in manifest.notes.split("\n\n").map(str::trim) {
            match paragraph.strip_prefix("## ") {
                Some(WATCHES_HEADING) => section = &mut watches,
                Some(UNDO_HEADING) => section = &mut undo,
                Some(_) => {
                    section = &mut notes;
                    section.push(paragraph);
                }
                None => section.push(paragraph),
            }
        }
        notes.extend(needs.as_deref());
        Self { notes: notes.join("\n\n"), watches: watches.join("\n\n"), undo: undo.join("\n\n") }
    }
}

fn declared_watches(manifest: &Manifest) -> String {
    let Manifest { needs, watch, owns, .. } = manifest;
    let watched = [&watch.paths, &needs.paths, owns, &watch.units, &needs.units];
    let sentences = [
        sentence(manifest, "Watches", watched.into_iter().flatten()),
        watch
            .command
            .as_ref()
            .map(|_| "The agent also keeps a monitor command running, which reports changes immediately.".to_owned()),
        Some(format!("The agent polls every {} seconds, in case it missed a change.", watch.poll.as_secs_f64())),
    ];
    sentences.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// A sentence with the entries of a list, if it has any. `$p_name` is shown as `<name>`.
fn sentence<'m>(manifest: &Manifest, verb: &str, entries: impl IntoIterator<Item = &'m String>) -> Option<String> {
    let placeholders: BTreeMap<_, _> =
        manifest.parameters.iter().map(|parameter| (&*parameter.name, format!("<{}>", parameter.name))).collect();
    let shown = |entry: &String| {
        let text = fill_in(entry, |name| placeholders.get(name).map(String::as_str));
        format!("`{}`", text.as_ref().unwrap_or(entry))
    };
    let entries: BTreeSet<_> = entries.into_iter().map(shown).collect();
    Some(match Vec::from_iter(entries).split_last()? {
        (only, []) => format!("{verb} {only}."),
        (last, others) => format!("{verb} {} and {last}.", others.join(", ")),
    })
}
