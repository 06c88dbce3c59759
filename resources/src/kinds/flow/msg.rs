//! `msg`: sends a message to the log once, and again on each refresh.

mod journal;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Drift, Fault, PlannedEffect, Resource, ResourceTraits,
};

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field};
use crate::traits::{CreatedPaths, Identity, KindTraits, Sharing};
use crate::uncompared::Uncompared;

use journal::LogMessage;

/// The longest body. A datagram of the default size can carry it.
const BODY_BYTES_MAX: usize = 48 * 1024;

/// The names of the syslog priorities; their positions are the numbers.
const PRIORITIES: [&str; 8] = ["emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"];

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "msg",
    traits: KindTraits {
        leaves_remnants: false,
        identity: Identity::Label,
        paths: CreatedPaths::Nowhere,
        sharing: Sharing::AnyHost,
        foreign_fields: &["body"],
        private_fields: &["body"],
        ..KindTraits::RESTORED
    },
    summary: "sends a message to the journal or syslog",
    notes: "\
Logs the message once when mgmt starts or the resource is added, and again whenever another resource notifies it. If
journald is not running, the message goes to mgmt's own log.",
    watches: "Nothing is watched. A refresh sends the message again.",
    undo: "A rollback does not remove logged messages.",
    example: "\
resources:
  file:
  - name: motd
    path: /etc/motd
    content: hello
    state: exists
    notify: [\"msg[changed]\"]
  msg:
  - name: changed
    body: the message of the day was changed
    priority: info
",
    task_examples: "",
    fields: &[
        field("body", ParamType::Text, "the name", "The message, at most 48 KiB."),
        field(
            "priority",
            ParamType::Text,
            "notice",
            "emerg, alert, crit, err, warning, notice, info or debug, or a number from 0 (emerg) to 7 (debug).",
        ),
        field(
            "fields",
            ParamType::TextMap,
            "",
            "Additional journal fields. Names consist of uppercase letters, digits and underscores, and cannot start \
             with an underscore.",
        ),
        field("journal", ParamType::Bool, "true", "Send the message to the journal."),
        field("syslog", ParamType::Bool, "false", "Send the message to syslog (/dev/log)."),
    ],
    rare_fields: &["fields", "journal", "syslog"],
    build,
};

#[derive(Debug, PartialEq)]
struct Msg {
    name: String,
    body: String,
    priority: u8,
    fields: BTreeMap<String, String>,
    journal: bool,
    syslog: bool,
    sensitive: bool,
    sockets: LogSockets,
    /// Whether the message has been sent since mgmt started.
    sent: Uncompared<AtomicBool>,
}

/// The sockets of the log daemons.
#[derive(Debug, PartialEq, Eq)]
struct LogSockets {
    journal: PathBuf,
    syslog: PathBuf,
}

/// The drift of a message that has not been sent.
#[derive(Debug, PartialEq, Eq)]
struct UnsentDrift;

impl fmt::Display for UnsentDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("has not been sent")
    }
}

impl Drift for UnsentDrift {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

impl Resource for Msg {
    type Drift = UnsentDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { planned_refresh: Some("would be sent again"), ..ResourceTraits::DEFAULT }
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<UnsentDrift>, Fault> {
        let is_first = matches!(context.cause, Cause::First | Cause::Reload);
        Ok(if is_first && !self.sent.load(Ordering::Relaxed) {
            CheckResult::Drifted(UnsentDrift)
        } else {
            CheckResult::Converged
        })
    }

    async fn apply(&self, _: UnsentDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        self.send().await
    }

    async fn refresh(&self, _: &ApplyContext) -> Result<Applied, Fault> {
        self.send().await
    }
}

impl Msg {
    async fn send(&self) -> Result<Applied, Fault> {
        let message = LogMessage { name: &self.name, body: &self.body, priority: self.priority, fields: &self.fields };
        if self.syslog {
            let sent = journal::send_to_syslog(&self.sockets.syslog, &message).await;
            sent.map_err(|error| Fault::path("send to", &self.sockets.syslog, error))?;
        }
        let journaled = self.journal && self.send_to_journal(&message).await?;
        if !journaled && (self.journal || !self.syslog) {
            self.write_to_log();
        }
        self.sent.store(true, Ordering::Relaxed);
        Ok(Applied::Changed { summary: "sent".into(), refreshed: true })
    }

    /// Sends the message to the journal. Returns false if no journal is running.
    async fn send_to_journal(&self, message: &LogMessage<'_>) -> Result<bool, Fault> {
        match journal::send_to_journald(&self.sockets.journal, message).await {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                Ok(false)
            }
            Err(error) => Err(Fault::path("send to", &self.sockets.journal, error)),
        }
    }

    fn write_to_log(&self) {
        let id = format!("msg[{}]", self.name);
        let body = if self.sensitive { "(hidden)".to_owned() } else { journal::one_line(&self.body) };
        match self.priority {
            0..=3 => tracing::error!(target: "msg", id, "{body}"),
            4 => tracing::warn!(target: "msg", id, "{body}"),
            5..=6 => tracing::info!(target: "msg", id, "{body}"),
            _ => tracing::debug!(target: "msg", id, "{body}"),
        }
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let body = params.text("body").unwrap_or_else(|| context.original_name.to_owned());
    if body.len() > BODY_BYTES_MAX {
        problems.push(ParamProblem::new("body", format!("has {} bytes; the limit is {BODY_BYTES_MAX}", body.len())));
    }
    let priority = params.non_empty_text("priority").unwrap_or_else(|| "notice".to_owned());
    let number = priority_number(&priority);
    if number.is_none() {
        let names = PRIORITIES.join(", ");
        problems.push(ParamProblem::new("priority", format!("'{priority}' is not one of {names}, or 0 to 7")));
    }
    let fields = params.map("fields");
    for key in fields.keys().filter(|key| !is_field(key)) {
        let rule =
            "must consist of at most 64 uppercase letters, digits and underscores, and not start with an underscore";
        problems.push(ParamProblem::new("fields", format!("'{key}' {rule}")));
    }
    let (journal, syslog) = (params.bool("journal").unwrap_or(true), params.bool("syslog").unwrap_or(false));
    let Some(priority) = number.filter(|_| problems.is_empty()) else { return Err(problems) };
    let machine = &context.host.machine;
    let sockets = LogSockets { journal: machine.path("/run/systemd/journal/socket"), syslog: machine.path("/dev/log") };
    let name = context.name.to_owned();
    let resource = Msg {
        name,
        body,
        priority,
        fields,
        journal,
        syslog,
        sensitive: context.sensitive,
        sockets,
        sent: Uncompared::default(),
    };
    Ok(BuiltResource { resource: Arc::new(resource), relations: ResourceRelations::default(), warnings: Vec::new() })
}

/// The number of a priority. Old files write the names with a capital, and some write them in full.
fn priority_number(text: &str) -> Option<u8> {
    let text = text.to_ascii_lowercase();
    let text = match text.as_str() {
        "emergency" | "panic" => "emerg",
        "critical" => "crit",
        "error" => "err",
        "warn" => "warning",
        other => other,
    };
    (0..8).zip(PRIORITIES).find(|(number, name)| *name == text || number.to_string() == text).map(|(number, _)| number)
}

/// Whether journald accepts this name of a field. It drops other fields.
fn is_field(key: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    !key.is_empty() && key.len() <= 64 && !key.starts_with('_') && key.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests;
