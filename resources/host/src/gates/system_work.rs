//! The gates for work that goes first: package tools, the shutdown, and the restart of the agent.
//!
//! All of it ends by itself, so a plan looks past it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Cause, Disturbance};

use crate::services::{HostRef, HostServices};

/// No event tells of a released lock.
const PACKAGE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A shutdown can be cancelled.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The package tool or shutdown that is at work, for what acts on the host and is no resource.
pub async fn system_work(host: &HostServices) -> Option<Deferral> {
    match host.packages.work(None).await {
        None => shutdown(host).await,
        work => work,
    }
}

/// A single run may itself be a step of the shutdown, so it never waits.
async fn shutdown(host: &HostServices) -> Option<Deferral> {
    let is_stopping = !host.single_run && host.systemd.system().is_stopping().await;
    is_stopping.then(|| Deferral::new(Reason::Shutdown, "the shutdown of this host"))
}

/// Whether `work` may explain what the check has found.
fn is_disturbed(by: Disturbance, work: Disturbance, question: &GateQuestion<'_>) -> bool {
    by == work
        || by == Disturbance::Both
        || (by == Disturbance::BothAfterConvergence && question.context.cause == Cause::Drift)
}

#[derive(Debug)]
pub struct PackageToolGate {
    pub host: HostRef,
    pub disturbed_by: Disturbance,
    /// The paths that the resource writes, unless its drift names them.
    pub paths: Vec<PathBuf>,
}

impl Gate for PackageToolGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let Some(signal) = question.signal else { return GateAnswer::Open };
        let drift = match question.stage {
            Stage::BeforeCheck => return GateAnswer::Open,
            _ if is_disturbed(self.disturbed_by, Disturbance::PackageTools, question) => None,
            Stage::BeforeChange(Some(drift)) => Some(drift),
            Stage::BeforeChange(None) | Stage::AfterFailedCheck => return GateAnswer::Open,
        };
        if !self.host.packages.is_locked(question.observation_age_max()) {
            return GateAnswer::Open;
        }
        let paths: Option<Arc<[PathBuf]>> =
            drift.map(|drift| drift.changed_paths().unwrap_or_else(|| self.paths.clone()).into());
        // A path is free as soon as its own package is done.
        let cause = (Reason::PackageTool, format!("{paths:?}"));
        let (host, signal) = (self.host.clone(), signal.clone());
        GateAnswer::Slow(Box::pin(async move {
            let Some(deferral) = host.packages.work(paths.as_deref()).await else { return GateAnswer::Open };
            host.clone().safety.waiters.add(cause, &signal, PACKAGE_POLL_INTERVAL, move || {
                let (host, paths) = (host.clone(), paths.clone());
                async move { host.packages.work(paths.as_deref()).await.is_some() }
            });
            GateAnswer::Closed(deferral)
        }))
    }
}

#[derive(Debug)]
pub struct ShutdownGate {
    pub host: HostRef,
    pub disturbed_by: Disturbance,
}

impl Gate for ShutdownGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let is_asked = !matches!(question.stage, Stage::BeforeCheck)
            && is_disturbed(self.disturbed_by, Disturbance::Shutdown, question);
        let Some(signal) = question.signal.filter(|_| is_asked).cloned() else { return GateAnswer::Open };
        let host = self.host.clone();
        GateAnswer::Slow(Box::pin(async move {
            let Some(deferral) = shutdown(&host).await else { return GateAnswer::Open };
            host.clone().safety.waiters.add(
                (Reason::Shutdown, String::new()),
                &signal,
                SHUTDOWN_POLL_INTERVAL,
                move || {
                    let host = host.clone();
                    async move { shutdown(&host).await.is_some() }
                },
            );
            GateAnswer::Closed(deferral)
        }))
    }
}

/// Starts no further commands, so that another program can take the place of this one. It never opens again.
#[derive(Debug)]
pub struct AgentRestartGate(pub HostRef);

impl Gate for AgentRestartGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        match self.0.safety.is_restart_due() && question.signal.is_some() {
            true => GateAnswer::Closed(Deferral::new(Reason::AgentRestart, "the restart of the agent")),
            false => GateAnswer::Open,
        }
    }
}
