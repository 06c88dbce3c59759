//! A module with its arguments and settings. Calls it, and words its failures.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::HostRef;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::checksum::short_digest;
use parking_lot::Mutex;

use super::installation::Installation;
use super::modules::replacing_kind;
use super::paths::CallPaths;
use super::resident::{CallOutcome, CallTurn, ModuleCall, ModuleResult};
use crate::kind::OMITTED;
use crate::kinds::file::edited::lock_edits;

const CHECK_TIME_MAX: Duration = Duration::from_secs(60);
const CHANGE_TIME_MAX: Duration = Duration::from_secs(600);
pub(super) const ACTION_REMEDY: &str = "set `refreshonly`, `creates` or `always` to control when the module runs";

#[derive(PartialEq)]
pub(super) struct Invocation {
    pub(super) module: String,
    /// A map as JSON.
    pub(super) args: String,
    pub(super) env: BTreeMap<String, String>,
    pub(super) user: Option<String>,
    pub(super) python: Option<PathBuf>,
    pub(super) paths: Arc<CallPaths>,
    pub(super) timeout: Option<Duration>,
    /// Whether checks see the files read-only.
    pub(super) read_only: bool,
    pub(super) sensitive: bool,
    pub(super) host: HostRef,
}

/// Without the arguments, which may have passwords.
impl fmt::Debug for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.module)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallMode {
    Check,
    Change,
}

/// The answer of the check mode of a module.
pub(super) enum CheckAnswer {
    Converged,
    Differs(ModuleResult),
    /// It cannot answer in the read-only view.
    NeedsWriting,
    /// The module has accepted its arguments, and has failed.
    Fails(Fault),
}

impl Invocation {
    /// Equal for calls that run the same code on the same input. It is stored, so it has to be the same in every release.
    pub(super) fn digest(&self) -> String {
        let python = self.python.as_ref().map(|python| python.to_string_lossy());
        short_digest(serde_json::json!([self.module, self.args, self.env, self.user, python]).to_string())
    }

    pub(super) async fn installation(&self) -> Result<Installation, Fault> {
        let (python, host) = (self.python.clone(), self.host.clone());
        run_blocking(move || Installation::find(python.as_deref(), &host.accounts)).await?
    }

    /// Excludes other changes by this module, and other edits of its files, however long the change takes.
    pub(super) async fn lock(&self, stop: &StopSignal) -> Result<impl Send, Fault> {
        static MODULES: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
        let name = self.module.rsplit('.').next().unwrap_or_default().to_owned();
        let module = Arc::clone(MODULES.lock().entry(name).or_default());
        tokio::select! {
            locks = async { (module.lock_owned().await, lock_edits(&self.paths.written).await) } => Ok(locks),
            () = stop.wait_for(Urgency::Cancel) => Err(Fault::new("cancelled").untouched()),
        }
    }

    async fn call(&self, turn: &mut CallTurn, mode: CallMode, stop: &StopSignal) -> Result<CallOutcome, Fault> {
        let check = mode == CallMode::Check;
        let call = ModuleCall {
            module: &self.module,
            args: &self.args,
            env: &self.env,
            user: self.user.as_deref(),
            check,
            read_only: self.read_only && check,
            omitted: OMITTED,
            time_max: self.timeout.unwrap_or(if check { CHECK_TIME_MAX } else { CHANGE_TIME_MAX }),
        };
        call.run(turn, &self.installation().await?, stop).await
    }

    pub(super) async fn check(&self, turn: &mut CallTurn, stop: &StopSignal) -> Result<CheckAnswer, Fault> {
        let outcome = self.call(turn, CallMode::Check, stop).await?;
        let has_failed = match outcome {
            CallOutcome::NeedsWriting(_) if self.read_only => {
                return Ok(CheckAnswer::NeedsWriting);
            }
            CallOutcome::NeedsWriting(_) | CallOutcome::Failed(_) => true,
            _ => false,
        };
        match result_of(&self.module, CallMode::Check, outcome) {
            Ok(result) if result.changed => Ok(CheckAnswer::Differs(result)),
            Ok(_) => Ok(CheckAnswer::Converged),
            Err(fault) if has_failed => Ok(CheckAnswer::Fails(fault)),
            Err(fault) => Err(fault),
        }
    }

    /// Makes the real call.
    pub(super) async fn run(&self, turn: &mut CallTurn, stop: &StopSignal) -> Result<ModuleResult, Fault> {
        let module = &self.module;
        let outcome = self.call(turn, CallMode::Change, stop).await;
        let result = outcome.and_then(|outcome| result_of(module, CallMode::Change, outcome));
        let result = result.map_err(|fault| fault.untouched_if(!turn.has_started))?;
        for warning in result.warnings.iter().filter(|_| !self.sensitive) {
            tracing::warn!("{module} warns: {}", one_line(warning));
        }
        Ok(result)
    }
}

/// Names properties and never their values, which are the arguments.
pub(super) fn differences_text(result: &ModuleResult) -> String {
    match result.differences.is_empty() {
        true => String::new(),
        false => format!(" ({})", one_line(&result.differences.join(", "))),
    }
}

fn one_line(text: &str) -> String {
    blank_secrets(text).split(char::is_control).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Why a module with an action plug-in is refused.
pub(super) fn plugin_refusal(module: &str) -> String {
    let kind = replacing_kind(module).unwrap_or("exec");
    format!("{module} needs an action plug-in, which only a playbook can run: use the kind `{kind}`")
}

fn result_of(module: &str, mode: CallMode, outcome: CallOutcome) -> Result<ModuleResult, Fault> {
    Err(match outcome {
        CallOutcome::Done(result) => return Ok(result),
        // A module does not tell whether it lacks a library, a program or a file that a package is about to bring.
        CallOutcome::Failed(reason) | CallOutcome::NeedsWriting(reason) => {
            Fault::missing(format!("{module}: {}", one_line(&reason)))
        }
        CallOutcome::Invalid(reason) | CallOutcome::Broken(reason) => {
            Fault::new(format!("{module}: {}", one_line(&reason)))
        }
        CallOutcome::Skipped(reason) if mode == CallMode::Change => {
            Fault::new(format!("{module} was skipped: {}", one_line(&reason)))
        }
        CallOutcome::Skipped(reason) => Fault::new(format!(
            "{module} cannot be checked, because it is skipped in check mode ({}): {ACTION_REMEDY}",
            one_line(&reason)
        )),
        CallOutcome::NoCollection(name) => Fault::missing(format!(
            "the collection {name} is not installed: add a pkg for ansible, or run `ansible-galaxy collection install \
             {name}`"
        )),
        CallOutcome::NoModule => {
            Fault::missing(format!("there is no module {module}: `ansible-doc --list` shows the full names"))
        }
        CallOutcome::Removed(advice) => {
            Fault::new(format!("{module} was removed from its collection. {}", one_line(&advice)).trim_end())
        }
        CallOutcome::NeedsPlugin(name) => Fault::new(plugin_refusal(&name)),
        CallOutcome::NotPython => Fault::new(format!(
            "{module} cannot be called, because it is not a Python module that uses Ansible's library: use an exec"
        )),
    })
}
