//! What dpkg keeps about a package besides its version: the hold, the answers, and the files that a removal has left.

use std::fmt;

use mgmt_engine::resource::{Fault, FaultEffect};
use mgmt_host::system::packages::change::PackageChange;
use mgmt_host::system::packages::dpkg::debconf::{self, DebconfAnswer};
use mgmt_host::system::packages::maintenance::PackageMaintenance;
use mgmt_host::system::packages::model::DesiredPackageState;

use crate::kind::{ParamProblem, Params};

#[derive(Debug, PartialEq)]
pub(super) struct PackageSettings {
    pub(super) purge: bool,
    pub(super) reconfigure: bool,
}

pub(super) enum SettingDifference {
    Leftovers,
    Hold {
        wanted: bool,
    },
    Answers(Vec<String>),
    /// It has the answers, but has failed to take them.
    Unconfigured,
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leftovers => f.write_str("has leftover configuration files, wanted purged"),
            Self::Hold { wanted: true } => f.write_str("is not on hold"),
            Self::Hold { wanted: false } => f.write_str("is on hold"),
            Self::Unconfigured => f.write_str("has not been configured with its debconf answers"),
            Self::Answers(questions) => write!(f, "has a different debconf answer to {}", questions.join(", ")),
        }
    }
}

impl PackageSettings {
    /// Takes the parameters, and adds those to `package` that a transaction needs.
    pub(super) fn parse(
        params: &mut Params,
        state: &str,
        package: &mut PackageChange,
        problems: &mut Vec<ParamProblem>,
    ) -> Self {
        let is_removed = package.wanted == DesiredPackageState::Uninstalled;
        package.hold = params.bool("hold");
        if package.hold == Some(true) && (is_removed || package.wanted == DesiredPackageState::Newest) {
            problems.push(ParamProblem::new(
                "hold",
                format!("contradicts `state: {state}`: write `installed` or a version"),
            ));
        }
        let (answers, reconfigure) = (params.map("debconf"), params.bool("reconfigure").unwrap_or(false));
        if reconfigure && answers.is_empty() {
            problems.push(ParamProblem::new("reconfigure", "has nothing to compare: give the answers in `debconf`"));
        }
        if is_removed && !answers.is_empty() {
            problems
                .push(ParamProblem::new("debconf", format!("is only for installing: remove it with `state: {state}`")));
        }
        for (question, text) in answers {
            match DebconfAnswer::parse(&question, &text) {
                Ok(answer) => package.answers.push(answer),
                Err(why) => problems.push(ParamProblem::new("debconf", why)),
            }
        }
        Self { purge: state == "purged", reconfigure }
    }

    pub(super) async fn differences(
        &self,
        package: &PackageChange,
        tool: &PackageMaintenance<'_>,
        is_unfinished: bool,
    ) -> Result<Vec<SettingDifference>, Fault> {
        let mut found = Vec::new();
        if self.purge || package.hold.is_some() {
            let state = tool.state(&package.name).await?;
            if let (Some(true), Some(provider)) = (package.hold, &state.provided_by) {
                return Err(Fault::new(format!("a virtual package cannot be put on hold: hold {provider} instead")));
            }
            found.extend(
                package.hold.filter(|wanted| *wanted != state.held).map(|wanted| SettingDifference::Hold { wanted }),
            );
            found.extend((self.purge && state.has_leftovers).then_some(SettingDifference::Leftovers));
        }
        if self.reconfigure {
            let questions = debconf::differing(&package.name, &package.answers).await?;
            if !questions.is_empty() {
                found.push(SettingDifference::Answers(questions));
            } else if is_unfinished {
                found.push(SettingDifference::Unconfigured);
            }
        }
        Ok(found)
    }

    /// Repairs the differences, and returns what was done.
    pub(super) async fn repair(
        &self,
        package: &PackageChange,
        tool: &PackageMaintenance<'_>,
        is_unfinished: bool,
    ) -> Result<Vec<String>, Fault> {
        let mut done = Vec::new();
        for difference in self.differences(package, tool, is_unfinished).await? {
            let (result, summary) = match difference {
                SettingDifference::Leftovers => (tool.purge(&package.name).await, "purged"),
                SettingDifference::Hold { wanted } => {
                    (tool.set_hold(&package.name, wanted).await, if wanted { "put on hold" } else { "hold released" })
                }
                SettingDifference::Answers(_) | SettingDifference::Unconfigured => {
                    (tool.reconfigure(package).await, "reconfigured")
                }
            };
            result?;
            done.push(summary.to_owned());
        }
        match self.differences(package, tool, false).await?.first() {
            // Each further try would restart its service.
            Some(SettingDifference::Answers(questions)) => Err(Fault::new(format!(
                "the package resets the debconf answer for {}: correct the answer, or manage the configuration file \
                 that the package reads it from",
                questions.join(", ")
            ))
            .with_effect(FaultEffect::Futile)),
            Some(difference) => Err(Fault::new(format!("it {difference}, although the package manager succeeded"))),
            None => Ok(done),
        }
    }
}
