//! The command line of the simulation. It also accepts what `cargo test` passes to every test program.

use mgmt_consensus::mutant::Mutant;
use mgmt_testkit::random::first_seed;

use crate::case::{Mode, defect_named};

/// Which cases run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    Short,
    EachCommit,
    Campaign,
    Scripts,
    Mutants,
}

#[derive(Debug)]
pub(crate) struct Arguments {
    pub(crate) selection: Selection,
    pub(crate) mode: Mode,
    /// The one seed whose trace is shown.
    pub(crate) traced_seed: Option<u64>,
    pub(crate) defect: Option<Mutant>,
    pub(crate) first_seed: u64,
    pub(crate) seeds: Option<u64>,
    /// The most seeds in the search for a defect.
    pub(crate) search_limit: u64,
    pub(crate) threads: u64,
    pub(crate) only_lists: bool,
    pub(crate) filter: NameFilter,
}

/// Selects cases by name, as libtest does.
#[derive(Debug, Default)]
pub(crate) struct NameFilter {
    wanted: Vec<String>,
    skipped: Vec<String>,
    is_exact: bool,
    /// `--ignored`, which selects nothing because no case is ignored.
    only_ignored: bool,
}

impl NameFilter {
    pub(crate) fn selects(&self, name: &str) -> bool {
        let matches = |pattern: &String| if self.is_exact { name == pattern } else { name.contains(pattern) };
        !self.only_ignored
            && (self.wanted.is_empty() || self.wanted.iter().any(matches))
            && !self.skipped.iter().any(matches)
    }
}

impl Arguments {
    pub(crate) fn parse(words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut words = words.peekable();
        let selection = match words.peek().map(String::as_str) {
            Some("each-commit") => Selection::EachCommit,
            Some("campaign") => Selection::Campaign,
            Some("scripts") => Selection::Scripts,
            Some("mutants") => Selection::Mutants,
            _ => Selection::Short,
        };
        words.next_if(|_| selection != Selection::Short);
        let mut arguments = Self {
            selection,
            mode: Mode::Group,
            traced_seed: None,
            defect: None,
            first_seed: first_seed(),
            seeds: None,
            search_limit: 600,
            threads: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            only_lists: false,
            filter: NameFilter::default(),
        };
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                arguments.filter.wanted.push(word);
            } else if let Some((option, value)) = word.split_once('=') {
                arguments.set(option, || Some(value.to_owned()))?;
            } else {
                arguments.set(&word, || words.next())?;
            }
        }
        Ok(arguments)
    }

    fn set(&mut self, option: &str, value: impl FnOnce() -> Option<String>) -> Result<(), String> {
        let value = || value().ok_or_else(|| format!("{option} needs a value"));
        let number = |text: String| text.parse::<u64>().map_err(|error| format!("{option} {text}: {error}"));
        let count = |text: String| match number(text)? {
            0 => Err(format!("{option} must be at least 1")),
            count => Ok(count),
        };
        match option {
            "--whole" => self.mode = Mode::Whole,
            "--attached" => self.mode = Mode::Attached,
            "--script" => self.mode = Mode::named(&value()?)?,
            "--mutant" => self.defect = Some(defect_named(&value()?)?),
            "--seed" => self.traced_seed = Some(number(value()?)?),
            "--from" => self.first_seed = number(value()?)?,
            "--seeds" => self.seeds = Some(count(value()?)?),
            "--limit" => self.search_limit = number(value()?)?,
            "--test-threads" => self.threads = count(value()?)?,
            "--list" => self.only_lists = true,
            "--skip" => self.filter.skipped.push(value()?),
            "--exact" => self.filter.is_exact = true,
            "--ignored" => self.filter.only_ignored = true,
            "--format" | "--color" => drop(value()?),
            "--include-ignored" | "--nocapture" | "--no-capture" | "--show-output" | "--quiet" | "-q" => {}
            _ => return Err(format!("there is no option {option}: tests/simulation/main.rs lists them")),
        }
        Ok(())
    }
}
