//! Fails a resource whose script or tool would get a path behind an untrusted symbolic link.
//!
//! Kinds that open their paths themselves use the resolver instead, which leaves no gap before the use.

use std::path::{Path, PathBuf};

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::resource::{Fault, Forecast, PlannedEffects};

use crate::system::blocking::run_blocking;
use crate::system::paths::{RealPaths, remote_mounts, resolver};

/// Holds the paths that a resource passes to other programs.
#[derive(Debug)]
pub struct LinkGate(pub Vec<PathBuf>);

impl Gate for LinkGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        if matches!(question.stage, Stage::AfterFailedCheck) {
            return GateAnswer::Open;
        }
        // The mount table shows that such a path has no link, and its server may be dead.
        let paths: Vec<_> = self.0.iter().filter(|path| !remote_mounts::is_mount_point(path)).cloned().collect();
        let (planned, mut real) = (question.context.planned_effects.clone(), RealPaths::default());
        if !paths.iter().any(|path| remote_mounts::is_remote(&real.of_target(path))) {
            return answer(&paths, &planned);
        }
        let slow_answer = run_blocking(move || answer(&paths, &planned));
        GateAnswer::Slow(Box::pin(async { slow_answer.await.unwrap_or_else(GateAnswer::Failed) }))
    }
}

fn answer(paths: &[PathBuf], planned: &PlannedEffects) -> GateAnswer {
    paths.iter().try_for_each(|path| check_path(path, planned)).map_or_else(GateAnswer::Failed, |()| GateAnswer::Open)
}

/// Checks a path that another program is about to get.
///
/// # Errors
/// The path is behind an untrusted link. In a plan, that is only a forecast if an earlier change may mend the link.
pub fn check_path(path: &Path, planned: &PlannedEffects) -> Result<(), Fault> {
    let Err(refused) = resolver::check(path) else { return Ok(()) };
    match planned.effect_on(&refused.link).or_else(|| planned.effect_on(&refused.target)) {
        None => Err(refused.fault(path)),
        Some((_, _, resource)) => {
            let words = format!("only if {resource} corrects this first: {}", refused.fault(path));
            Err(Fault::with_forecast(Forecast::LikelyChange, words))
        }
    }
}
