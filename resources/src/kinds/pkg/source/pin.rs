//! Chooses the text and the place of a pin, so that it reaches no other source and overrides no pin of the host.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::resource::{Fault, ReportedOnly};
use mgmt_host::system::files::paths_in;

use crate::kinds::pkg::source::definition::{
    EARLY_PIN_PREFIX, PIN_PREFIX, PINS_DIRECTORY, Pin, SourceDefinition, read, server_of,
};
use crate::kinds::pkg::source::others::ArrangedSources;
use crate::kinds::pkg::source::policy::{AptView, PinFiles, Policy};

/// apt reads it before the directory.
pub(super) const MAIN_PINS_FILE: &str = "/etc/apt/preferences";
/// A pin below apt's default holds a source back, which must not be added without it.
const DEFAULT_PRIORITY: i32 = 500;

pub(super) struct ChosenPin {
    pub(super) text: String,
    /// Whether it stays where an earlier release has written it.
    pub(super) is_early: bool,
    pub(super) problem: Option<(ReportedOnly, String)>,
}

enum Verdict {
    Fits {
        warning: Option<String>,
    },
    /// The severity counts if the host has the pin already.
    Refused(ReportedOnly, String),
}

/// The pin of a source among those of the host.
pub(super) struct PinChoice<'a> {
    source: &'a SourceDefinition,
    pin: &'a Pin,
    /// Whether the name of the server would select other sources too.
    needs_release: bool,
    present: Option<String>,
    is_early: bool,
    others: PinFiles,
}

impl<'a> PinChoice<'a> {
    /// `None` if the source has no pin.
    pub(super) fn read(sources: &'a ArrangedSources) -> Result<Option<Self>, Fault> {
        let (source, directory) = (&sources.source, Path::new(PINS_DIRECTORY));
        let Some(pin) = &source.pin else { return Ok(None) };
        let mut others = PinFiles::new();
        for path in paths_in(directory).map_err(|error| Fault::path("read", directory, error))? {
            if path.is_file() && path.extension().is_none_or(|ending| ending == "pref") {
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                others.extend(read(&path)?.map(|contents| (name, contents)));
            }
        }
        let [late, early] =
            [PIN_PREFIX, EARLY_PIN_PREFIX].map(|prefix| others.remove(&format!("{prefix}{}.pref", source.name)));
        let is_early = late.is_none() && early.is_some();
        let present = late.or(early).map(String::from_utf8_lossy_owned);
        let needs_release = pin.selector.is_none() && sources.shares_server();
        Ok(Some(Self { source, pin, needs_release, present, is_early, others }))
    }

    /// The text with the declared selector, or else with the server.
    fn plain_text(&self) -> String {
        self.pin.text([self
            .pin
            .selector
            .clone()
            .unwrap_or_else(|| format!("origin \"{}\"", server_of(&self.source.url)))])
    }

    pub(super) fn is_as_in_earlier_releases(&self) -> bool {
        self.is_early && self.present == Some(self.plain_text())
    }

    /// Names the files whose pins count more.
    pub(super) fn precedence(&self) -> Option<String> {
        let own = format!("{PIN_PREFIX}{}.pref", self.source.name);
        let main = Path::new(MAIN_PINS_FILE).exists().then(|| MAIN_PINS_FILE.to_owned());
        let files: Vec<_> = main
            .into_iter()
            .chain(self.others.range(..own).map(|(name, _)| format!("{PINS_DIRECTORY}/{name}")))
            .collect();
        (!files.is_empty()).then(|| format!("the pins in {} take precedence", files.join(", ")))
    }

    /// A pin of a version means that version from any source.
    pub(super) fn may_reach_others(&self) -> bool {
        self.needs_release || self.pin.selector.as_ref().is_some_and(|selector| !selector.starts_with("version"))
    }

    fn forbids(&self) -> bool {
        self.pin.priority.starts_with('-')
    }

    fn needs_lists(&self) -> bool {
        self.may_reach_others() || self.precedence().is_some()
    }

    fn chosen(&self, text: String, problem: Option<(ReportedOnly, String)>) -> ChosenPin {
        ChosenPin { is_early: self.is_early && self.present.as_ref() == Some(&text), text, problem }
    }

    /// The pin as far as it is known without the lists of the source.
    pub(super) fn presume(&self) -> Option<ChosenPin> {
        if !self.needs_release || self.is_as_in_earlier_releases() {
            return Some(self.chosen(self.plain_text(), None));
        }
        let present = self.present.as_ref()?;
        let selectors: Vec<_> = present
            .lines()
            .filter_map(|line| line.strip_prefix("Pin: "))
            .filter(|it| it.starts_with("release "))
            .collect();
        (!selectors.is_empty() && self.pin.text(selectors) == *present).then(|| self.chosen(present.clone(), None))
    }

    /// The pin of a source that has no packages yet, and so no list that describes it. The first list corrects it.
    pub(super) fn without_packages(&self) -> ChosenPin {
        self.chosen(self.pin.text([format!("release l=mgmt-{}-has-no-packages", self.source.name)]), None)
    }

    /// Lets apt judge. Fails if no pin fits, unless the host has it already. `None`: the lists of the source are needed.
    pub(super) async fn choose(&self, view: &AptView) -> Result<Option<ChosenPin>, Fault> {
        if !self.needs_lists() {
            return Ok(self.presume());
        }
        let before = view.policy(&self.others_without(&[EARLY_PIN_PREFIX])).await?;
        let (lists, mut texts) = (before.lists_of(self.source), vec![self.plain_text()]);
        if lists.is_empty() {
            return Ok(self.presume());
        }
        let selectors: Option<BTreeSet<_>> = lists.iter().map(|list| list.selector(&self.source.suites)).collect();
        if let Some(selectors) = selectors.filter(|_| self.needs_release) {
            // The pin of an earlier release stays for as long as it does no harm.
            texts.insert(usize::from(self.is_as_in_earlier_releases()), self.pin.text(selectors));
        }
        let mut refusal = None;
        for text in &texts {
            match self.judge(view, &before, text).await? {
                Verdict::Fits { warning } => {
                    let mut chosen = self.chosen(text.clone(), warning.map(|why| (ReportedOnly::Warning, why)));
                    chosen.is_early = chosen.is_early && (self.forbids() || !self.overrides_host(view, text).await?);
                    return Ok(Some(chosen));
                }
                Verdict::Refused(severity, why) => refusal = refusal.or(Some((severity, why))),
            }
        }
        match self.present.clone().filter(|present| texts.contains(present)) {
            Some(present) => Ok(Some(self.chosen(present, refusal))),
            None => Err(Fault::new(refusal.map(|(_, why)| why).unwrap_or_default())),
        }
    }

    fn others_without(&self, prefixes: &[&str]) -> PinFiles {
        let mut files = self.others.clone();
        files.retain(|name, _| !prefixes.iter().any(|prefix| name.starts_with(prefix)));
        files
    }

    fn added_to(&self, mut files: PinFiles, prefix: &str, text: &str) -> PinFiles {
        files.insert(format!("{prefix}{}.pref", self.source.name), text.into());
        files
    }

    /// Whether it makes a difference that the pin stands before those of the host.
    async fn overrides_host(&self, view: &AptView, text: &str) -> Result<bool, Fault> {
        let of_host = self.others_without(&[EARLY_PIN_PREFIX, PIN_PREFIX]);
        let [early, late] = [EARLY_PIN_PREFIX, PIN_PREFIX].map(|prefix| self.added_to(of_host.clone(), prefix, text));
        Ok(!of_host.is_empty() && view.policy(&early).await? != view.policy(&late).await?)
    }

    async fn judge(&self, view: &AptView, before: &Policy, text: &str) -> Result<Verdict, Fault> {
        // Two pins of an earlier release for one server would each hide the reach of the other.
        let recent = self.others_without(&[EARLY_PIN_PREFIX]);
        let has_early_others = recent.len() < self.others.len();
        let mut after = view.policy(&self.added_to(recent, PIN_PREFIX, text)).await?;
        if self.may_reach_others()
            && let Some(other) = view.foreign_change(self.source, before, &after).await?
        {
            return Ok(Verdict::Refused(
                ReportedOnly::Warning,
                format!(
                    "its pin also sets the priority of {other}, from another source: narrow it with `pin` or `pin_packages`, \
                 or write a pin for several sources with a `file`"
                ),
            ));
        }
        let Some(precedence) = self.precedence() else { return Ok(Verdict::Fits { warning: None }) };
        if self.forbids() && self.is_early && self.present.as_deref() == Some(text) {
            // Such a pin stays in its place, because a move might lift the ban.
            after = view.policy(&self.added_to(self.others.clone(), EARLY_PIN_PREFIX, text)).await?;
        } else if has_early_others {
            after = view.policy(&self.added_to(self.others.clone(), PIN_PREFIX, text)).await?;
        }
        let without_main = AptView([&view.0[..], &["-oDir::Etc::preferences=/dev/null".to_owned()]].concat());
        let alone = without_main.policy(&self.added_to(PinFiles::new(), PIN_PREFIX, text)).await?;
        let mut overruled = alone
            .lists_of(self.source)
            .into_iter()
            .zip(after.lists_of(self.source))
            .filter(|(wanted, found)| {
                self.pin.packages == "*" && self.pin.priority.parse() == Ok(wanted.priority) && wanted != found
            })
            .peekable();
        let is_useless =
            overruled.peek().is_some() || (!alone.pinned.is_empty() && alone.pinned.is_disjoint(&after.pinned));
        let why = format!("its pin is overridden, because {precedence}: change or remove one of them");
        let is_forbidden =
            |it: &[String; 3]| after.pinned.iter().any(|now| now[..2] == it[..2] && now[2].starts_with('-'));
        if self.forbids() && (overruled.any(|(_, found)| found.priority >= 0) || !alone.pinned.iter().all(is_forbidden))
        {
            return Ok(Verdict::Refused(ReportedOnly::Error, why));
        }
        Ok(match overruled.any(|(wanted, found)| wanted.priority < DEFAULT_PRIORITY.min(found.priority)) {
            true => Verdict::Refused(ReportedOnly::Warning, why),
            false => Verdict::Fits { warning: is_useless.then_some(why) },
        })
    }
}
