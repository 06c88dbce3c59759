//! Operates a program that has a terminal, such as one under `script` or `ssh -tt`.

use std::io::{Read as _, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::process::{ProgramOutput, TestProcess};
use crate::wait::{WAIT_MAX, wait_within};

/// Dropping it kills the program, as a lost connection would.
pub struct TerminalSession {
    process: TestProcess,
    keyboard: ChildStdin,
    screen: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
    /// How much of the screen earlier waits have passed.
    seen: usize,
    /// The longest wait for output.
    pub patience: Duration,
}

impl TerminalSession {
    pub fn start(command: &mut Command) -> Self {
        let mut process = TestProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let screen = Arc::<Mutex<Vec<u8>>>::default();
        let mut output = process.take_stdout();
        let shown = Arc::clone(&screen);
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                shown.lock().expect("no thread panics").extend(buffer[..length].iter().filter(|byte| **byte != b'\r'));
            }
        });
        Self { keyboard: process.take_stdin(), process, screen, reader, seen: 0, patience: WAIT_MAX }
    }

    pub fn screen(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock().expect("no thread panics")).into_owned()
    }

    /// Waits for the first of these texts in new output, and returns it. `None` if the program ends first.
    #[track_caller]
    pub fn next_of<'t>(&mut self, texts: &[&'t str]) -> Option<&'t str> {
        let mut found = None;
        let waited = wait_within(self.patience, || {
            let has_ended = self.reader.is_finished();
            let screen = self.screen();
            found = texts.iter().filter_map(|text| Some((screen[self.seen..].find(text)?, *text))).min();
            found.is_some() || has_ended
        });
        assert!(waited.is_some(), "the terminal shows none of {texts:?}:\n{}", self.screen());
        let (position, text) = found?;
        self.seen += position + text.len();
        Some(text)
    }

    #[track_caller]
    pub fn wait_for(&mut self, text: &str) -> &mut Self {
        assert!(self.next_of(&[text]).is_some(), "the program ended without {text:?}:\n{}", self.screen());
        self
    }

    pub fn type_line(&mut self, line: &str) -> &mut Self {
        writeln!(self.keyboard, "{line}").expect("the program reads its terminal");
        self
    }

    /// Waits for the end. `out` has the whole screen.
    #[track_caller]
    pub fn finish(&mut self) -> ProgramOutput {
        self.next_of(&[]);
        ProgramOutput { code: self.process.wait_for_exit(), out: self.screen(), err: String::new() }
    }
}
