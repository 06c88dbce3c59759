//! The log: lines on standard error, as text or JSON, above the progress line.

use std::fmt;
use std::io::{self, IsTerminal as _, Write};

use clap::ValueEnum;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;

use mgmt_agent::progress::ProgressLine;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::journal::{Priority, is_journal};
use mgmt_base::time::rfc3339;
use mgmt_engine::Clock;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One line of text a message.
    Text,
    /// One JSON object a line.
    Json,
}

/// When to use colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ColorMode {
    /// Only on a terminal.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

pub use mgmt_engine::report::NOTE_TARGET as NOTE;

/// The settings of the log.
#[derive(Debug, Clone, Copy)]
pub struct LogConfig {
    /// The lowest level to log.
    pub level: Level,
    /// The same for [`NOTE`].
    pub note_level: Level,
    /// Text or JSON.
    pub format: LogFormat,
    /// Whether to use colour on standard error.
    pub colour: bool,
}

impl LogConfig {
    /// The settings for the number of `-v` and `-q` options.
    pub fn from_args(verbose: u8, quiet: u8, format: LogFormat, color: ColorMode) -> Self {
        let level = match i16::from(verbose) - i16::from(quiet) {
            ..=-2 => Level::ERROR,
            -1 => Level::WARN,
            0 => Level::INFO,
            1 => Level::DEBUG,
            2.. => Level::TRACE,
        };
        Self { level, note_level: level, format, colour: use_colour(color, io::stderr().is_terminal()) }
    }
}

/// Whether to use colour. Respects `NO_COLOR`: <https://no-color.org>.
pub fn use_colour(when: ColorMode, terminal: bool) -> bool {
    match when {
        ColorMode::Always => true,
        ColorMode::Never => false,
        ColorMode::Auto => terminal && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty()),
    }
}

/// Starts the log of this process. Only the first call has an effect.
pub fn start_log(config: LogConfig, progress: &ProgressLine) {
    let writer = LogWriter { progress: progress.clone(), to_journal: is_journal(io::stderr()) };
    let filter = target_filter(config.level).with_target(NOTE, config.note_level);
    let registry = tracing_subscriber::registry().with(filter);
    let result = match config.format {
        LogFormat::Json => {
            let layer =
                tracing_subscriber::fmt::layer().json().flatten_event(true).with_timer(UtcTimer).with_writer(writer);
            tracing::subscriber::set_global_default(registry.with(layer))
        }
        LogFormat::Text => {
            let layer = tracing_subscriber::fmt::layer()
                .with_ansi(config.colour)
                .event_format(TextFormat { colour: config.colour })
                .with_writer(writer);
            tracing::subscriber::set_global_default(registry.with(layer))
        }
    };
    // In tests, a second start in the same process keeps the first log.
    drop(result);
}

/// Selects events by target: this program, the commands it runs, and messages of `msg` resources without a journal. The
/// libraries below the mesh log internals all the time, so they are logged only at the highest verbosity. Their errors
/// are reported by the callers.
fn target_filter(level: Level) -> Targets {
    let library_level = if level >= Level::TRACE { LevelFilter::DEBUG } else { LevelFilter::OFF };
    Targets::new()
        .with_default(library_level)
        .with_target("mgmt", level)
        .with_target("exec", level)
        .with_target("msg", level)
}

struct UtcTimer;

impl FormatTime for UtcTimer {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        w.write_str(&rfc3339(Clock::wall()))
    }
}

/// Formats `2026-11-22T14:00:00.123Z warning: text`.
struct TextFormat {
    colour: bool,
}

impl<S, N> FormatEvent<S, N> for TextFormat
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut w: Writer<'_>, event: &tracing::Event<'_>) -> fmt::Result {
        let (level, colour_code) = match *event.metadata().level() {
            Level::ERROR => ("error: ", "31"),
            Level::WARN => ("warning: ", "33"),
            Level::INFO => ("", ""),
            Level::DEBUG => ("debug: ", "2"),
            Level::TRACE => ("trace: ", "2"),
        };
        match event.metadata().target() {
            NOTE => w.write_str("note: ")?,
            _ => write!(w, "{} ", rfc3339(Clock::wall()))?,
        }
        if self.colour && !colour_code.is_empty() {
            write!(w, "\x1b[{colour_code}m{level}\x1b[0m")?;
        } else {
            w.write_str(level)?;
        }
        let mut line = LineFields::default();
        event.record(&mut line);
        match line.resource {
            Some(resource) => writeln!(w, "{resource}: {}", line.message),
            None if line.fields.is_empty() => writeln!(w, "{}", line.message),
            None => writeln!(w, "{} ({})", line.message, line.fields),
        }
    }
}

/// The parts of a log line. The text of a resource's event already contains all fields, which are only for JSON. Fields
/// of other events are appended to the text.
#[derive(Default)]
struct LineFields {
    resource: Option<String>,
    message: String,
    fields: String,
}

impl tracing::field::Visit for LineFields {
    fn record_str(&mut self, field: &tracing::field::Field, value: &str) {
        if field.name() == "id" {
            self.resource = Some(value.to_owned());
        } else {
            self.record_debug(field, &value);
        }
    }

    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.message = format!("{value:?}");
        } else {
            let comma = if self.fields.is_empty() { "" } else { ", " };
            self.fields.push_str(&format!("{comma}{}: {}", field.name(), Escaped(&format!("{value:?}"))));
        }
    }
}

/// Writes whole lines above the progress line, with their priority if systemd passes them to the journal.
struct LogWriter {
    progress: ProgressLine,
    to_journal: bool,
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { progress: &self.progress, prefix: "" }
    }

    fn make_writer_for(&'a self, event: &tracing::Metadata<'_>) -> LineWriter<'a> {
        let priority = match *event.level() {
            Level::ERROR => Priority::Error,
            Level::WARN => Priority::Warning,
            Level::INFO => Priority::Info,
            _ => Priority::Debug,
        };
        LineWriter { progress: &self.progress, prefix: if self.to_journal { priority.prefix() } else { "" } }
    }
}

/// Writes one line of the log.
struct LineWriter<'a> {
    progress: &'a ProgressLine,
    prefix: &'static str,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let line = [self.prefix.as_bytes(), line].concat();
        // If the log cannot be written, there is nowhere left to report it. An error would make the library panic.
        self.progress.suspend(|| io::stderr().lock().write_all(&line).ok());
        Ok(line.len() - self.prefix.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
