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
    pub(super) problem: Option<(ReportedOnly, String)>,
}

impl ChosenPin {
    fn new(text: String) -> Self {
        Self { text, problem: None }
    }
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
        let present = others.remove(&format!("{PIN_PREFIX}{}.pref", source.name)).map(String::from_utf8_lossy_owned);
        // Their own resources move these pins.
        others.retain(|name, _| !name.starts_with(EARLY_PIN_PREFIX));
        let needs_release = pin.selector.is_none() && sources.shares_server();
        Ok(Some(Self { source, pin, needs_release, present, others }))
    }

    /// The text with the declared selector, or else with the server.
    fn plain_text(&self) -> String {
        self.pin.text([self
            .pin
            .selector
            .clone()
            .unwrap_or_else(|| format!("origin \"{}\"", server_of(&self.source.url)))])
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

    /// The pin as far as it is known without the lists of the source.
    pub(super) fn presume(&self) -> Option<ChosenPin> {
        if !self.needs_release {
            return Some(ChosenPin::new(self.plain_text()));
        }
        let present = self.present.as_ref()?;
        let selectors: Vec<_> = present
            .lines()
            .filter_map(|line| line.strip_prefix("Pin: "))
            .filter(|it| it.starts_with("release "))
            .collect();
        (!selectors.is_empty() && self.pin.text(selectors) == *present).then(|| ChosenPin::new(present.clone()))
    }

    /// The pin of a source that has no packages yet, and so no list that describes it. The first list corrects it.
    pub(super) fn without_packages(&self) -> ChosenPin {
        ChosenPin::new(self.pin.text([format!("release l=mgmt-{}-has-no-packages", self.source.name)]))
    }

    /// Lets apt judge. Fails if no pin fits, unless the host has it already. `None`: the lists of the source are needed.
    pub(super) async fn choose(&self, view: &AptView) -> Result<Option<ChosenPin>, Fault> {
        if !self.needs_lists() {
            return Ok(self.presume());
        }
        let before = view.policy(&self.others).await?;
        let (lists, mut texts) = (before.lists_of(self.source), vec![self.plain_text()]);
        if lists.is_empty() {
            return Ok(self.presume());
        }
        let selectors: Option<BTreeSet<_>> = lists.iter().map(|list| list.selector(&self.source.suites)).collect();
        if let Some(selectors) = selectors.filter(|_| self.needs_release) {
            texts.insert(0, self.pin.text(selectors));
        }
        let mut refusal = None;
        for text in &texts {
            match self.judge(view, &before, text).await? {
                Verdict::Fits { warning } => {
                    let problem = warning.map(|why| (ReportedOnly::Warning, why));
                    return Ok(Some(ChosenPin { text: text.clone(), problem }));
                }
                Verdict::Refused(severity, why) => refusal = refusal.or(Some((severity, why))),
            }
        }
        match self.present.clone().filter(|present| texts.contains(present)) {
            Some(present) => Ok(Some(ChosenPin { text: present, problem: refusal })),
            None => Err(Fault::new(refusal.map(|(_, why)| why).unwrap_or_default())),
        }
    }

    fn added_to(&self, mut files: PinFiles, text: &str) -> PinFiles {
        files.insert(format!("{PIN_PREFIX}{}.pref", self.source.name), text.into());
        files
    }

    async fn judge(&self, view: &AptView, before: &Policy, text: &str) -> Result<Verdict, Fault> {
        let after = view.policy(&self.added_to(self.others.clone(), text)).await?;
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
        let without_main = AptView([&view.0[..], &["-oDir::Etc::preferences=/dev/null".to_owned()]].concat());
        let alone = without_main.policy(&self.added_to(PinFiles::new(), text)).await?;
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
