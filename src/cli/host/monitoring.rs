//! `mgmt metrics` and `mgmt status --check`, for monitoring systems.

use std::io::Write;
use std::process::ExitCode;

use mgmt_base::control::host::HostControlRequest;
use mgmt_base::control::{ControlClient, connect_to_agent};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::plural::some_of;
use serde_json::Value;

use crate::cli::print;

/// The result of a monitoring plug-in, with its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PluginResult {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

pub(in crate::cli) fn metrics(args: &HostDirArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let text: String = connect_to_agent(args)?.request_host(HostControlRequest::Metrics)?;
    // `node_exporter` has series of these names itself, and refuses them from a text file.
    let own: String = text
        .split_inclusive('\n')
        .filter(|line| !line.split(' ').take(3).any(|word| word.starts_with("process_")))
        .collect();
    print::text(&own, out).map(|()| Exit::Done)
}

pub(in crate::cli) fn check(args: &HostDirArgs, out: &mut dyn Write) -> ExitCode {
    let (result, text, figures) = match connect_to_agent(args).and_then(ControlClient::local_status) {
        Err(failure) => (PluginResult::Unknown, failure.message, String::new()),
        Ok(status) => {
            let count = |state: &str| status["counts"][state].as_u64().unwrap_or(0);
            let (right, all) = (count("clean") + count("changed"), &status["graph"]["vertices"]);
            let mut problems = agent_problems(&status);
            if status["mesh"]["quorum"] == false && status["mesh"]["stage"] != "left" {
                problems.push((PluginResult::Critical, "the mesh has no quorum, or this host is not in it".to_owned()));
            }
            let result = problems.iter().map(|(result, _)| *result).max().unwrap_or(PluginResult::Ok);
            let texts: Vec<_> =
                problems.into_iter().map(|(_, text)| text).chain([format!("{right} of {all} right")]).collect();
            let figures =
                ["failed", "held", "paused", "contested"].map(|state| format!(" {state}={}", count(state))).concat();
            (result, texts.join("; "), format!(" | resources={all} right={right}{figures}"))
        }
    };
    // A bar would begin the figures.
    let (word, text) = (format!("{result:?}").to_uppercase(), Escaped(&text.replace('|', "/")).to_string());
    let printed = Failure::unless_closed(writeln!(out, "MGMT {word}: {text:.900}{figures}"));
    ExitCode::from(if printed.is_ok() { result } else { PluginResult::Unknown } as u8)
}

/// The problems of an agent and its resources, the worst first.
pub(super) fn agent_problems(status: &Value) -> Vec<(PluginResult, String)> {
    let list = |key: &str| status[key].as_array().into_iter().flatten();
    let in_state = |state: &str| {
        // A resource that only waits for its turn is no problem.
        let has_state =
            |resource: &&Value| resource["standing"] == state && (state != "waiting" || resource["awaits"].is_string());
        let names: Vec<_> =
            list("resources").filter(has_state).filter_map(|resource| resource["resource"].as_str()).collect();
        (!names.is_empty()).then(|| format!("{} {state}: {}", names.len(), some_of(&names)))
    };
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let critical =
        [text(&status["checks_only"]), text(&status["graph"]["error"]), in_state("failed"), in_state("held")];
    let warnings = ["contested", "retrying", "paused", "would change", "waiting"]
        .map(in_state)
        .into_iter()
        .chain(list("warnings").map(text));
    let critical = critical.into_iter().flatten().map(|text| (PluginResult::Critical, text));
    critical.chain(warnings.flatten().map(|text| (PluginResult::Warning, text))).collect()
}
