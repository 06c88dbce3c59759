//! Hooks: commands that learn of failures and of drift. Events are gathered, and one hook runs at a time.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use mgmt_base::wording::{EventCause, EventKind};
use mgmt_engine::resource::Cause;
use mgmt_engine::resource::Fault;
use mgmt_host::HostServices;
use mgmt_host::system::tools::{self, Tool};
use mgmt_resources::kinds::exec::identity::RUN_AS_VERB;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::program::RUNNING_PROGRAM;

const HOOK_NAMES: [&str; 2] = ["on_failure", "on_drift"];
const MISSING_PROGRAM: &str = "its program does not exist, or is not executable";
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
const REPORTED_EVENTS_MAX: usize = 100;
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// Drift during a hook, or this long after it, may be its effect.
const ECHO_TIME: Duration = Duration::from_secs(2);
/// After this many such calls in a row, the hook is off for [`OFF_TIME`].
const ECHOES_MAX: u32 = 3;
const OFF_TIME: Duration = Duration::from_secs(3600);

/// The settings of a hook.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCommand {
    /// The program and its arguments; empty if there is no hook.
    pub command: Vec<String>,
    /// The user that it runs as, if not that of the agent.
    pub user: Option<String>,
}

impl HookCommand {
    /// Why the command cannot start on this host.
    fn obstacle(&self, host: &HostServices) -> Option<String> {
        if !tools::is_installed(self.command.first()?) {
            return Some(MISSING_PROGRAM.to_owned());
        }
        tokio::task::block_in_place(|| host.accounts.user(self.user.as_ref()?).err()).map(|fault| fault.to_string())
    }

    /// Runs the command with a report on its standard input.
    ///
    /// # Errors
    /// It cannot start, fails, or takes too long. The fault has neither its arguments nor its output.
    pub async fn call(self, report: Value, host: Arc<HostServices>) -> Result<(), Fault> {
        if !self.command.first().is_some_and(|program| tools::is_installed(program)) {
            return Err(Fault::new(MISSING_PROGRAM));
        }
        let mut tool = Tool::new(RUNNING_PROGRAM).labelled("it").arg(RUN_AS_VERB);
        if let Some(name) = &self.user {
            let user = tokio::task::block_in_place(|| host.accounts.user(name))?;
            let groups: Vec<_> = user.groups.iter().map(u32::to_string).collect();
            if user.uid != rustix::process::geteuid().as_raw() {
                tool = tool.args([
                    "--uid",
                    &user.uid.to_string(),
                    "--gid",
                    &user.gid.to_string(),
                    "--groups",
                    &groups.join(","),
                ]);
            }
            tool = tool.env("HOME", &user.home);
        }
        let result = tool.arg("--").args(&self.command).input(format!("{report}\n")).within(HOOK_TIMEOUT).run().await;
        let status = result?.status;
        if status.success() { Ok(()) } else { Err(Fault::new(status.to_string())) }
    }
}

#[derive(Default)]
struct HookState {
    command: HookCommand,
    events: Vec<EventRecord>,
    count: u64,
    first_event_at: Option<Instant>,
    next_allowed: Option<Instant>,
    /// Whether a resource has drifted since the last call began.
    has_echo: bool,
    echoes: u32,
    /// Why the last call failed.
    failure: Option<String>,
}

/// The hooks of an agent, with the events that they have not received.
#[derive(Default)]
pub struct AgentHooks {
    hooks: Mutex<[HookState; 2]>,
    has_event: Notify,
}

impl AgentHooks {
    /// Sets the commands. A changed hook starts without earlier events and limits.
    pub fn configure(&self, on_failure: &HookCommand, on_drift: &HookCommand) {
        for (hook, command) in self.hooks.lock().iter_mut().zip([on_failure, on_drift]) {
            if hook.command != *command {
                *hook = HookState { command: command.clone(), ..HookState::default() };
            }
        }
    }

    /// Gathers an event for the hook that it concerns.
    pub fn observe(&self, event: &EventRecord) {
        let is_failure =
            matches!(event.event, EventKind::Failed | EventKind::Held | EventKind::Contested | EventKind::Refused);
        let is_drift = matches!(event.event, EventKind::Changed | EventKind::WouldChange)
            && matches!(event.cause, Some(EventCause::Local(Cause::Drift | Cause::Poll)));
        for (hook, is_concerned) in self.hooks.lock().iter_mut().zip([is_failure, is_drift]) {
            hook.has_echo |= is_drift;
            if is_concerned && !hook.command.command.is_empty() {
                hook.count += 1;
                hook.first_event_at.get_or_insert_with(Instant::now);
                if hook.events.len() < REPORTED_EVENTS_MAX {
                    hook.events.push(event.shortened());
                    self.has_event.notify_one();
                }
            }
        }
    }

    /// A sentence for each hook that cannot run, has failed at its last call, or is off.
    pub fn warnings(&self, host: &HostServices) -> Vec<String> {
        let is_off = |hook: &HookState| hook.echoes >= ECHOES_MAX && hook.next_allowed > Some(Instant::now());
        let hooks = self.hooks.lock().each_ref().map(|hook| (hook.command.clone(), hook.failure.clone(), is_off(hook)));
        let warning = |((command, failure, is_off), name): ((HookCommand, Option<String>, bool), &str)| match (
            command.obstacle(host),
            failure,
        ) {
            (Some(why), _) => Some(format!("the hook {name} cannot run: {why}. Correct `{name}` in the settings")),
            _ if is_off => Some(off_message(name)),
            (None, failure) => Some(format!(
                "the last call of the hook {name} failed, and its report is lost: {}. The next successful \
                     call, or a restart of the agent, clears this warning",
                failure?
            )),
        };
        hooks.into_iter().zip(HOOK_NAMES).filter_map(warning).collect()
    }

    /// Calls the hooks when they are due. Never returns.
    pub async fn serve<F: Future<Output = Result<(), Fault>>>(
        &self,
        hostname: &str,
        call: impl Fn(HookCommand, Value) -> F,
    ) {
        loop {
            let number = self.next_due().await;
            let name = HOOK_NAMES[number];
            let HookState { command, events, count, echoes, .. } = {
                let hook = &mut self.hooks.lock()[number];
                let next_allowed = Some(Instant::now() + REPORT_INTERVAL);
                std::mem::replace(
                    hook,
                    HookState { command: hook.command.clone(), next_allowed, ..HookState::default() },
                )
            };
            let report = json!({"format_version": 1, "host": hostname, "hook": name, "count": count, "events": events});
            let failure = call(command.clone(), report).await.err().map(|fault| fault.to_string());
            failure.iter().for_each(|fault| tracing::error!("the hook {name} failed: {fault}"));
            if let Some(hook) = self.hooks.lock().get_mut(number).filter(|hook| hook.command == command) {
                hook.failure = failure;
            }
            sleep(ECHO_TIME).await;
            let hook = &mut self.hooks.lock()[number];
            hook.echoes = if hook.has_echo { echoes % ECHOES_MAX + 1 } else { 0 };
            if hook.echoes == ECHOES_MAX {
                hook.next_allowed = Some(Instant::now() + OFF_TIME);
                tracing::warn!("{}", off_message(name));
            }
        }
    }

    async fn next_due(&self) -> usize {
        let due_at = |hook: &HookState| Some(hook.first_event_at? + FIRST_REPORT_AFTER).max(hook.next_allowed);
        loop {
            let next =
                self.hooks.lock().iter().zip(0..).filter_map(|(hook, number)| Some((due_at(hook)?, number))).min();
            match next {
                Some((due, number)) if due <= Instant::now() => return number,
                Some((due, _)) => {
                    tokio::select! { biased; () = sleep_until(due) => {} () = self.has_event.notified() => {} }
                }
                None => self.has_event.notified().await,
            }
        }
    }
}

fn off_message(name: &str) -> String {
    format!(
        "the hook {name} is disabled for an hour: a resource drifted during each of its last {ECHOES_MAX} calls. \
         Make sure that the hook changes no managed resource"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hook_that_causes_drift_is_gathered_and_then_off() {
        let (hooks, start, calls) = (AgentHooks::default(), Instant::now(), Mutex::new(Vec::new()));
        let command = HookCommand { command: vec!["tell".to_owned()], user: None };
        hooks.configure(&command, &command);
        let drift = EventRecord {
            cause: Some(EventCause::Local(Cause::Drift)),
            ..EventRecord::new("file[a]".to_owned(), EventKind::Changed, std::time::UNIX_EPOCH)
        };
        (0..150).for_each(|_| hooks.observe(&drift));
        let serving = hooks.serve("web1", |_, report| {
            calls.lock().push((
                start.elapsed().as_secs(),
                report["count"].as_u64().unwrap(),
                report["events"].as_array().unwrap().len(),
            ));
            hooks.observe(&drift);
            async { Err(Fault::new("a failing hook calls no hook")) }
        });
        tokio::time::timeout(Duration::from_secs(4300), serving).await.unwrap_err();
        assert_eq!(*calls.lock(), [(10, 150, 100), (310, 1, 1), (610, 1, 1), (4212, 1, 1)]);
    }
}
