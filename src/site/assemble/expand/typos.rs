//! Warns of typing mistakes that leave a graph valid. Each rule is narrow, because a false alarm would stay in `status`.

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblem, Printable, Severity, SourceLocation};
use mgmt_engine::Id;
use mgmt_host::Machine;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::ParamType;
use mgmt_resources::traits::Subject;

use super::expander::{Expander, ExpansionPass};
use super::output::{ExpandedItem, ItemSection};
use crate::assemble::options::AssembleOptions;
use crate::document::{YamlNode, YamlValue};
use crate::jinja::{Datum, Marks};
use crate::site_files::list_directory;

const SYSTEM_FOLDERS: [&str; 8] = ["etc", "usr", "var", "opt", "srv", "home", "root", "boot"];
const CRON_PATHS: [&str; 3] = ["/etc/cron.d/", "/etc/crontab", "/var/spool/cron/"];
const SHELLS: [&str; 10] = ["bash", "rbash", "dash", "ash", "sh", "zsh", "fish", "tcsh", "nologin", "false"];
const UNIT_FOLDERS: [&str; 4] =
    ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system", "/etc/init.d"];

/// A position, what is wrong there, and the remedy.
type Typo = (SourceLocation, String, String);

/// Whether two names differ by one slip of the fingers, and not as siblings do: `web1` and `web2`, `db1` and `lb1`.
fn is_typo_of(written: &str, meant: &str) -> bool {
    let (written, meant) = (written.as_bytes(), meant.as_bytes());
    let start = written.iter().zip(meant).take_while(|(a, b)| a == b).count();
    let end = written[start..].iter().rev().zip(meant[start..].iter().rev()).take_while(|(a, b)| a == b).count();
    let is_letter = |index: usize| meant.get(index).is_some_and(u8::is_ascii_alphabetic);
    match (&written[start..written.len() - end], &meant[start..meant.len() - end]) {
        (a, b) if !a.iter().chain(b).all(u8::is_ascii_alphabetic) => false,
        ([a, b], [c, d]) => (a, b) == (d, c),
        ([_], []) | ([], [_]) => start > 0 && meant.len() >= 4,
        ([_], [_]) => start > 1 && (start - 2..=start + 1).all(is_letter),
        _ => false,
    }
}

/// The parameter that the last lines of a text look like, unless the resource has it.
fn swallowed_key<'t>(text: &'t str, item: YamlNode<'_>) -> Option<&'t str> {
    let parameter = |line: &'t str| {
        line.trim_start().split_once(": ").filter(|(key, _)| matches!(*key, "mode" | "owner" | "group"))
    };
    let is_octal = |value: &str| value.len() >= 3 && u32::from_str_radix(value.trim_matches(['"', '\'']), 8).is_ok();
    let is_yaml =
        || text.lines().all(|line| line.is_empty() || line.contains(':') || line.starts_with([' ', '#', '-']));
    let mut last = text.lines().rev().map_while(parameter).filter(|(key, _)| item.get(key).is_none());
    last.find(|(key, value)| if *key == "mode" { is_octal(value) } else { !is_yaml() }).map(|(key, _)| key)
}

impl Expander<'_> {
    fn warn_of_typo(&mut self, (place, message, hint): Typo) {
        self.report(GraphProblem { severity: Severity::Warning, ..self.problem(place, message, hint) });
    }

    /// Checks how the contents of a file are written.
    pub(super) fn check_written_content(&mut self, item: YamlNode<'_>) {
        let Some(node) = item.get("content").filter(|node| !node.is_literal()) else { return };
        let (place, YamlValue::Scalar(content)) = (node.place(), node.value()) else { return };
        let after_first_line = || {
            let file = self.problems.source(place)?.text.as_ref()?;
            content.text.strip_prefix(file.as_str().get(file.offset(place)..)?.lines().next()?.trim_end())
        };
        let may_be_folded = content.plain && content.text.contains(' ') && node.last_line() > place.line;
        if may_be_folded && after_first_line().is_some_and(|rest| !rest.is_empty()) {
            let hint = "write `content: |` to keep the lines, or `content: >-` if this is intended";
            self.warn_of_typo((place, "content: YAML joins these lines into one".to_owned(), hint.to_owned()));
        } else if let Some(key) = swallowed_key(content.text, item) {
            let hint = format!("indent `{key}` as far as `content`; if this is intended, give the file a `{key}` too");
            self.warn_of_typo((place, format!("content: the `{key}:` at its end is written into the file"), hint));
        }
    }

    /// Checks the names in one `hosts`. With a list of all hosts, nothing has to be guessed.
    pub(super) fn check_host_names(&mut self, names: &[(&str, SourceLocation)]) {
        let AssembleOptions { hostname, site, .. } = self.input.options;
        if site.other_host.is_none()
            && names.iter().all(|(name, _)| name != hostname)
            && let Some((name, place)) = names.iter().find(|(name, _)| is_typo_of(name, hostname))
        {
            let message = format!("hosts: '{}' is not this host", Printable(name));
            self.warn_of_typo((*place, message, format!("did you mean '{hostname}'?")));
        }
    }
}

/// The warnings about the expanded resources.
pub(super) fn find_typos(pass: &ExpansionPass, options: &AssembleOptions, machine: &Machine) -> Vec<GraphProblem> {
    let search =
        TypoSearch { pass, options, machine, made: OnceCell::new(), notified: OnceCell::new(), units: OnceCell::new() };
    let (mut warnings, mut places) = (Vec::new(), HashSet::new());
    for item in pass.items.iter().filter(|item| !item.is_kept && item.note.waits_for.is_none()) {
        let of_subject = match item.section.traits().subject {
            Subject::File => copied_template(item).or_else(|| unfinished_cron_line(item)),
            Subject::Account => search.misspelled_shell(item),
            Subject::Unit if item.is_local_resource() => {
                search.idle_unit(item).or_else(|| search.misspelled_unit(item))
            }
            _ => None,
        };
        let typos = [search.missing_slash(item), search.missing_source(item), of_subject].into_iter().flatten();
        for (place, message, hint) in typos.filter(|(place, ..)| places.insert(*place)) {
            let name = item.names().next().and_then(Datum::text).unwrap_or_default();
            warnings.push(GraphProblem::warning(place, format!("{}[{name}]", item.section.name()), message).hint(hint));
        }
    }
    warnings
}

/// A parameter that a message may quote.
fn public<'i>(item: &'i ExpandedItem, key: &str) -> Option<&'i Datum> {
    item.get(key).filter(|datum| !datum.totals().marks.has(Marks::HIDDEN))
}

fn is_set_to(item: &ExpandedItem, key: &str, words: &[&str]) -> bool {
    item.get(key).and_then(Datum::text).is_some_and(|text| words.contains(&&*text))
}

fn copied_template(item: &ExpandedItem) -> Option<Typo> {
    let source = item.get("source")?;
    let is_copied = source.text()?.ends_with(".j2") && item.path()?.extension().is_none_or(|ending| ending != "j2");
    let (message, hint) = (
        "source: this template is copied without being rendered",
        "to render it, write `template` instead of `source`",
    );
    is_copied.then(|| (source.place, message.to_owned(), hint.to_owned()))
}

fn unfinished_cron_line(item: &ExpandedItem) -> Option<Typo> {
    let path = item.get("path").or(item.get("name"))?.text()?;
    let content = item.get("content").filter(|_| CRON_PATHS.iter().any(|cron| path.starts_with(cron)))?;
    let (message, hint) =
        ("content: cron needs a newline after the last line", "write `content: |`, or add the newline");
    (content.text()?.chars().next_back()? != '\n').then(|| (content.place, message.to_owned(), hint.to_owned()))
}

/// The rules that look at other resources or at the machine. Few graphs need the sets.
struct TypoSearch<'a> {
    pass: &'a ExpansionPass,
    options: &'a AssembleOptions,
    machine: &'a Machine,
    /// The paths that resources make.
    made: OnceCell<HashSet<PathBuf>>,
    /// The names that a refresh may reach.
    notified: OnceCell<HashSet<String>>,
    /// The units of this machine, without `.service`.
    units: OnceCell<BTreeSet<String>>,
}

impl TypoSearch<'_> {
    fn is_made(&self, path: &Path) -> bool {
        let created =
            |item: &ExpandedItem| Some(normalize_path(&item.module.directory.join(&*item.get("creates")?.text()?)));
        let all = || self.pass.items.iter().flat_map(|item| [item.path(), created(item)]).flatten().collect();
        self.made.get_or_init(all).contains(path)
    }

    /// A relative path as it was written. Those of a module have been made absolute.
    fn relative<'t>(&self, item: &ExpandedItem, path: &'t str) -> Option<&'t str> {
        match &item.module.directory {
            _ if !path.starts_with('/') => Some(path),
            directory if directory.as_os_str() == self.options.directory.as_os_str() => None,
            directory => path.strip_prefix(directory.to_str()?)?.strip_prefix('/'),
        }
    }

    fn missing_slash(&self, item: &ExpandedItem) -> Option<Typo> {
        let datum = public(item, "path").filter(|_| item.section.traits().writes_contents())?;
        let text = datum.text()?;
        let path = self.relative(item, &text)?;
        let (first, _) = path.split_once('/')?;
        (SYSTEM_FOLDERS.contains(&first) && !self.is_made(&item.module.directory.join(first))).then(|| {
            let hint = format!("write /{0}, or ./{0} if this is intended", Printable(path));
            (datum.place, "path: this is relative to the graph file's directory".to_owned(), hint)
        })
    }

    /// Only in a review: a run reports it when it checks the resource.
    fn missing_source(&self, item: &ExpandedItem) -> Option<Typo> {
        let ItemSection::Resources(info) = item.section else { return None };
        if !self.options.site.is_review || item.get("symlink").is_some() || is_set_to(item, "state", &["absent"]) {
            return None;
        }
        let fields = info.fields.iter().filter(|field| {
            matches!(field.name, "source" | "fragments")
                && matches!(field.param_type, ParamType::Path | ParamType::Paths)
        });
        fields.filter_map(|field| public(item, field.name)).flat_map(Datum::as_list).find_map(|source| {
            let (text, directory) = (source.text()?, &item.module.directory);
            let name = self.relative(item, &text)?;
            let path = normalize_path(&directory.join(name));
            let mut in_site = path.ancestors().take_while(|above| !directory.starts_with(above));
            (!path.exists() && !in_site.any(|path| self.is_made(path))).then(|| {
                let hint = "its path is relative to this graph file".to_owned();
                (source.place, format!("there is no source '{}'", Printable(name)), hint)
            })
        })
    }

    fn misspelled_shell(&self, item: &ExpandedItem) -> Option<Typo> {
        let shell = public(item, "shell")?;
        let path = shell.text()?;
        let (folder, name) = path.rsplit_once('/').filter(|(_, name)| !SHELLS.contains(name))?;
        let meant = SHELLS.iter().find(|meant| is_typo_of(name, meant) && !self.machine.path(&*path).exists())?;
        let hint = format!("did you mean '{}/{meant}'?", Printable(folder));
        Some((shell.place, format!("shell: there is no {}, so the user cannot log in", Printable(&path)), hint))
    }

    fn idle_unit(&self, item: &ExpandedItem) -> Option<Typo> {
        let result = &self.pass.result;
        let may_be_notified = result.gaps.has_errors
            || result.gaps.has_unnamed_modules
            || !result.gaps.unused_modules.is_empty()
            || !result.documents.is_empty();
        if may_be_notified
            || !item.fields.iter().all(|field| matches!(field.name(), "name" | "names" | "after" | "meta"))
        {
            return None;
        }
        let notified = self.notified.get_or_init(|| {
            let targets = self.pass.items.iter().filter_map(|item| item.get("to").or(item.get("notify")));
            let name = |target: &Datum| match target.get("name") {
                Some(name) => Some(name.text()?.into_owned()),
                None => Some(Id::parse(&target.text()?)?.name.to_string()),
            };
            targets.flat_map(Datum::as_list).filter_map(name).collect()
        });
        let is_notified =
            |name: &str| notified.contains(name) || notified.contains(name.trim_start_matches(&item.module.prefix));
        let (message, hint) = (
            "it has no state and nothing notifies it, so it does nothing",
            "write `state: running` and `startup: enabled`",
        );
        (!item.names().filter_map(Datum::text).any(|name| is_notified(&name)))
            .then(|| (item.place, message.to_owned(), hint.to_owned()))
    }

    /// A missing unit counts as stopped, so no check fails for it.
    fn misspelled_unit(&self, item: &ExpandedItem) -> Option<Typo> {
        let is_off = is_set_to(item, "state", &["stopped"]) || is_set_to(item, "startup", &["disabled", "masked"]);
        if !is_off || item.has_flag("session") || self.options.site.other_host.is_some() {
            return None;
        }
        let units = self.units.get_or_init(|| {
            let files = UNIT_FOLDERS.iter().flat_map(|folder| list_directory(&self.machine.path(folder))).flatten();
            files.filter_map(|file| Some(file.file_name()?.to_str()?.trim_end_matches(".service").to_owned())).collect()
        });
        item.get("names").or(item.get("name"))?.as_list().iter().find_map(|datum| {
            let text = datum.text()?;
            let name = Some(text.trim_end_matches(".service")).filter(|name| !units.contains(*name))?;
            let meant = units.iter().find(|unit| is_typo_of(name, unit))?;
            let message = format!("this host has no unit '{}', so nothing is turned off", Printable(name));
            Some((datum.place, message, format!("did you mean '{}'?", Printable(meant))))
        })
    }
}
