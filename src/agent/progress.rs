//! The progress line on a terminal. It shows running commands, their duration, and what waits for what. Without a
//! terminal, the same information is logged every ten seconds.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use mgmt_engine::report::{VertexDetails, VertexState};
use mgmt_engine::runner::EngineSnapshot;

/// Interval between updates of the line.
pub const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between log messages without a terminal.
pub const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Commands that run for less time are not shown.
const SHOWN_AFTER: Duration = Duration::from_millis(500);
/// Number of resources named in the line.
const NAMED_MAX: usize = 4;

#[derive(Debug, Clone)]
pub struct ProgressLine {
    bar: ProgressBar,
    terminal: bool,
}

impl ProgressLine {
    /// Creates a line on standard error, if that is a terminal with cursor control.
    pub fn new() -> Self {
        let terminal = io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        if terminal {
            bar.set_style(ProgressStyle::with_template("{spinner} {wide_msg}").expect("the template is well formed"));
        }
        Self { bar, terminal }
    }

    /// Whether there is a terminal for the line.
    pub const fn is_drawn(&self) -> bool {
        self.terminal
    }

    /// Updates the line, or hides it if nothing takes long.
    pub fn show(&self, snapshot: &EngineSnapshot) {
        match progress_text(snapshot, SHOWN_AFTER) {
            Some(text) => {
                if self.bar.is_hidden() {
                    self.bar.set_draw_target(ProgressDrawTarget::stderr());
                }
                self.bar.set_message(text);
                self.bar.tick();
            }
            None => self.hide(),
        }
    }

    /// Removes the line.
    pub fn hide(&self) {
        if !self.bar.is_hidden() {
            self.bar.finish_and_clear();
            self.bar.set_draw_target(ProgressDrawTarget::hidden());
            self.bar.reset();
        }
    }

    /// Runs `write` while the line is hidden, so that their outputs do not mix.
    pub fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        if self.terminal { self.bar.suspend(write) } else { write() }
    }
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self::new()
    }
}

/// Formats `exec[a] 7s, exec[b] 7s; waiting: exec[c] for exec[a]`. Returns `None` if nothing has run for
/// `min_duration`.
pub fn progress_text(snapshot: &EngineSnapshot, min_duration: Duration) -> Option<String> {
    let age = |vertex: &VertexDetails| vertex.running_since.map(|since| snapshot.now.since(since));
    let mut running: Vec<_> = snapshot
        .vertices
        .iter()
        .filter_map(|vertex| Some((age(vertex).filter(|age| *age >= min_duration)?, vertex)))
        .collect();
    let waits_for_condition =
        |vertex: &&VertexDetails| vertex.waiting_for.is_some() && vertex.state == VertexState::Waiting;
    let waiting_for_condition: Vec<_> = snapshot.vertices.iter().filter(waits_for_condition).collect();
    if running.is_empty() && waiting_for_condition.is_empty() {
        return None;
    }
    running.sort_by_key(|(age, _)| std::cmp::Reverse(*age));
    let names = running.iter().take(NAMED_MAX).map(|(age, vertex)| format!("{} {}s", vertex.id, age.as_secs()));
    let mut text = names.collect::<Vec<_>>().join(", ");
    if let more @ 1.. = running.len().saturating_sub(NAMED_MAX) {
        text.push_str(&format!(" and {more} more"));
    }
    let waits_for_vertex =
        |vertex: &&VertexDetails| vertex.waiting_for.is_none() && vertex.state == VertexState::Waiting;
    let waiting: Vec<_> =
        waiting_for_condition.into_iter().chain(snapshot.vertices.iter().filter(waits_for_vertex)).collect();
    let names = waiting.iter().take(NAMED_MAX).map(|vertex| match (&vertex.waiting_for, vertex.waits_for.first()) {
        (Some(condition), _) => format!("{} for {condition}", vertex.id),
        (None, Some(first)) => format!("{} for {first}", vertex.id),
        (None, None) => vertex.id.to_string(),
    });
    if !waiting.is_empty() {
        text.push_str(if text.is_empty() { "waiting: " } else { "; waiting: " });
        text.push_str(&names.collect::<Vec<_>>().join(", "));
        if let more @ 1.. = waiting.len().saturating_sub(NAMED_MAX) {
            text.push_str(&format!(" and {more} more"));
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use mgmt_engine::{Id, Moment};

    use super::*;

    #[test]
    fn the_text_names_running_and_waiting_resources() {
        let vertex = |name: &str, state, since: Option<u64>, waits: &[&str]| VertexDetails {
            id: Id::new("exec", name),
            state,
            running_since: since.map(Moment::from_millis),
            waits_for: waits.iter().map(|w| Id::new("exec", w)).collect(),
            reason: None,
            is_tried: false,
            waiting_for: None,
            fault: None,
            deferred_drift: None,
            deferred_refresh: false,
            is_keeping_up: false,
            changes: 0,
        };
        let mut snapshot = EngineSnapshot {
            vertices: vec![
                vertex("a", VertexState::Busy, Some(0), &[]),
                vertex("b", VertexState::Waiting, None, &["a"]),
                vertex("c", VertexState::Busy, Some(6800), &[]),
            ],
            states: [(VertexState::Busy, 2), (VertexState::Waiting, 1)].into(),
            quiet_since: None,
            converged: false,
            now: Moment::from_millis(7000),
        };
        assert_eq!(progress_text(&snapshot, SHOWN_AFTER).as_deref(), Some("exec[a] 7s; waiting: exec[b] for exec[a]"));
        snapshot.vertices.remove(0);
        assert_eq!(progress_text(&snapshot, SHOWN_AFTER), None);
        snapshot.vertices[0] =
            VertexDetails { waiting_for: Some("a key".to_owned()), ..vertex("d", VertexState::Waiting, None, &[]) };
        assert_eq!(progress_text(&snapshot, SHOWN_AFTER).as_deref(), Some("waiting: exec[d] for a key"));
    }
}
