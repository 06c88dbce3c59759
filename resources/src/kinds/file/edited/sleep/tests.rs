//! Holds sleeping parts against the slow way, in which each event checks each part. Each kind brings its parts and the
//! lines that matter to them. Edits, events, the two ends of checks and repairs come in any order.

use mgmt_engine::resource::Fault;
use mgmt_testkit::random::{Random, first_seed};

use super::*;
use crate::kinds::file::edited::FileEdit;

const STORIES: u64 = 200;
const STEPS: usize = 120;
/// A defect is searched with fixed seeds, so that no commit is unlucky.
const DEFECT_STORIES: u64 = 5_000;

/// The repaired text; `None` if the part is right.
type Verdict = Result<Option<Vec<u8>>, Fault>;
type Judge = dyn Fn(Option<&[u8]>) -> Verdict;

pub(crate) struct TestPart {
    pub(crate) scope: Arc<dyn PartScope>,
    pub(crate) judge: Box<Judge>,
}

impl TestPart {
    pub(crate) fn of<E: FileEdit + PartScope>(edit: E) -> Self {
        let edit = Arc::new(edit);
        let scope = Arc::<E>::clone(&edit);
        Self { scope, judge: Box::new(move |text| Ok(edit.new_version(text)?.map(|version| version.after))) }
    }
}

/// A scope that sees only changed lines with one of these characters.
struct LinesWith(&'static str);

impl PartScope for LinesWith {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        change.changed_lines().iter().flatten().any(|byte| self.0.as_bytes().contains(byte))
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Defect {
    SleepsDuringCheck,
    SleepsWhenWrong,
    SleepsOnLaterText,
    MissingFileIgnored,
}

/// What the engine knows of a part.
#[derive(Default)]
struct PartState {
    is_raised: bool,
    /// What its running check has read.
    reading: Option<Option<Vec<u8>>>,
    verdict: Option<Verdict>,
}

struct Story<'a> {
    random: Random,
    /// Each story has few of the lines, so that they meet often.
    lines: Vec<&'a str>,
    parts: Vec<(&'a TestPart, PartState)>,
    watched: WatchedParts<usize>,
    /// All versions of the file; the last one is the present one.
    history: Vec<Option<Vec<u8>>>,
    defect: Option<Defect>,
}

impl<'a> Story<'a> {
    fn new(seed: u64, parts: &'a [TestPart], lines: &[&'a str], defect: Option<Defect>) -> Self {
        let random = Random::new(seed);
        let (watched, history) = (WatchedParts::new(), vec![Some(Vec::new())]);
        let mut story = Self { random, lines: Vec::new(), parts: Vec::new(), watched, history, defect };
        story.lines = (0..6).map(|_| story.random.pick(lines)).collect();
        for number in 0..3 {
            let part = &parts[story.random.below(parts.len())];
            story.watched.add(number as u64, Arc::clone(&part.scope), number);
            story.parts.push((part, PartState::default()));
        }
        story
    }

    fn text(&self) -> Option<Vec<u8>> {
        self.history.last().unwrap().clone()
    }

    fn edit(&mut self) {
        let text = self.text().unwrap_or_default();
        let mut lines = Vec::from_iter(text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec));
        for _ in 0..=self.random.below(2) {
            let [at, other, new] =
                [lines.len() + 1, lines.len().max(1), self.lines.len()].map(|end| self.random.below(end));
            match self.random.below(8) {
                0..3 if at < lines.len() => drop(lines.remove(at)),
                3 if at < lines.len() => lines.swap(at, other),
                _ => lines.insert(at, format!("{}\n", self.lines[new]).into()),
            }
        }
        let (text, earlier) = (lines.concat(), self.history.len().saturating_sub(2 + self.random.below(3)));
        let new = match self.random.below(100) {
            0..3 => None,
            3 => Some([b"\xef\xbb\xbf", &text[..]].concat()),
            4 => Some(String::from_utf8_lossy(&text).replace('\n', "\r\n").into()),
            5..8 => Some(text[..self.random.below(text.len() + 1)].to_vec()),
            8 => Some([b"# caf\xe9\n", &text[..]].concat()),
            9..20 => self.history[earlier].clone(),
            _ => Some(text),
        };
        self.history.push(new);
    }

    /// Begins a check, also unasked as `recheck` does, or ends the running one.
    fn advance_check(&mut self, number: usize) {
        let present = self.text();
        let (part, state) = &mut self.parts[number];
        let Some(text) = state.reading.take() else {
            *state = PartState { is_raised: false, reading: Some(present), verdict: None };
            if self.defect != Some(Defect::SleepsDuringCheck) {
                self.watched.keep_awake(number as u64);
            }
            return;
        };
        let is_right = *state.verdict.insert((part.judge)(text.as_deref())) == Ok(None);
        let text = if self.defect == Some(Defect::SleepsOnLaterText) { present } else { text };
        if let Some(text) = text.filter(|_| is_right || self.defect == Some(Defect::SleepsWhenWrong)) {
            self.watched.sleep(number as u64, text.into());
        }
    }

    /// Reports the edits so far. Returns how many parts were spared a check.
    fn event(&mut self) -> Result<usize, String> {
        let text = self.text();
        if text.is_some() || self.defect != Some(Defect::MissingFileIgnored) {
            self.watched.wake(text.clone().map(Arc::new)).into_iter().for_each(|at| self.parts[at].1.is_raised = true);
        }
        let spared = Vec::from_iter(self.parts.iter().filter(|(_, state)| !state.is_raised));
        for (part, state) in &spared {
            let known = state.verdict.clone().or_else(|| Some((part.judge)(state.reading.as_ref()?.as_deref())));
            let verdict = (part.judge)(text.as_deref());
            if known.as_ref() != Some(&verdict) {
                let texts = self.history.iter().rev().take(4).map(|text| text.as_deref().map(String::from_utf8_lossy));
                return Err(format!("{verdict:?} was missed; the newest text first: {:#?}", Vec::from_iter(texts)));
            }
        }
        Ok(spared.len())
    }

    fn run(mut self) -> Result<usize, String> {
        let mut spared = 0;
        for _ in 0..STEPS {
            let number = self.random.below(self.parts.len());
            match self.random.below(12) {
                0 => self.edit(),
                1 => _ = self.event()?,
                2 => self.advance_check(number),
                3..5 => {
                    self.history.extend((self.parts[number].0.judge)(self.text().as_deref()).ok().flatten().map(Some))
                }
                5..8 => {
                    self.edit();
                    spared += self.event()?;
                }
                _ => {
                    while self.parts[number].1.is_raised || self.parts[number].1.verdict.is_none() {
                        self.advance_check(number);
                    }
                }
            }
        }
        Ok(spared)
    }
}

/// After any series of edits with these lines, each part that was not woken would give the same verdict as before.
pub(crate) fn assert_no_change_is_missed(parts: &[TestPart], lines: &[&str]) {
    let run = |seed| Story::new(seed, parts, lines, None).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let spared: usize = (0..STORIES).map(|number| run(first_seed().wrapping_add(number))).sum();
    assert!(spared as u64 > STORIES, "only {spared} checks were spared");
}

fn is_caught(parts: &[TestPart], lines: &[&str], defect: Option<Defect>) -> bool {
    (0..DEFECT_STORIES).any(|seed| Story::new(seed, parts, lines, defect).run().is_err())
}

/// The stories notice a part that wakes only for changed lines with one of these characters.
pub(crate) fn assert_narrow_scope_is_caught(part: TestPart, characters: &'static str, lines: &[&str]) {
    assert!(is_caught(&[TestPart { scope: Arc::new(LinesWith(characters)), ..part }], lines, None), "{characters}");
}

#[test]
fn defects_in_the_use_of_sleep_are_caught() {
    let judge = |text: Option<&[u8]>| {
        let text = text.unwrap_or_default();
        Ok((!text.contains(&b'a')).then(|| [text, b"a\n"].concat()))
    };
    let (parts, lines) = ([TestPart { scope: Arc::new(LinesWith("a")), judge: Box::new(judge) }], ["a", "b", "c"]);
    assert_no_change_is_missed(&parts, &lines);
    for defect in
        [Defect::SleepsDuringCheck, Defect::SleepsWhenWrong, Defect::SleepsOnLaterText, Defect::MissingFileIgnored]
    {
        assert!(is_caught(&parts, &lines, Some(defect)), "{defect:?}");
    }
}
