//! Turns the facts of a host into its grade and the reasons. Only the agent calls this.

use mgmt_engine::report::VertexState;

use super::{Consumer, Grade, HealthFacts, Verdict, verdict};
use crate::control::health::{HealthGrade, HealthReason, HealthTopic, HostHealth};
use crate::plural::some_of;
use crate::wording::state_label;

pub fn grade_host(facts: &HealthFacts) -> HostHealth {
    let verdict = verdict(facts, Consumer::Check);
    let reasons: Vec<_> = host_reasons(&verdict, Grade::Critical)
        .chain(resource_reasons(&verdict, Grade::Critical))
        .chain(resource_reasons(&verdict, Grade::Warning))
        .chain(host_reasons(&verdict, Grade::Warning))
        .collect();
    HostHealth { grade: health_grade(verdict.grade()), reasons }
}

const fn health_grade(grade: Grade) -> HealthGrade {
    match grade {
        Grade::Critical => HealthGrade::Critical,
        Grade::Warning => HealthGrade::Warning,
        _ => HealthGrade::Ok,
    }
}

fn host_reasons(verdict: &Verdict<'_>, grade: Grade) -> impl Iterator<Item = HealthReason> {
    verdict.conditions_with(grade).map(move |condition| HealthReason {
        grade: health_grade(grade),
        topic: condition.topic(),
        text: condition.to_string(),
    })
}

/// One reason for the resources in each state.
fn resource_reasons(verdict: &Verdict<'_>, grade: Grade) -> impl Iterator<Item = HealthReason> {
    let groups = VertexState::ALL.into_iter().flat_map(|state| [(state, false), (state, true)]);
    groups.filter_map(move |(state, only_warns)| {
        let resources =
            verdict.resources_with(grade).filter(|it| (it.lasting_state(), it.only_warns()) == (state, only_warns));
        let mut names: Vec<_> = resources.map(|resource| &resource.name).collect();
        names.sort();
        let remedy = match state {
            _ if grade == Grade::Critical => "",
            VertexState::Paused => " (to end the pause, run `mgmt resume TARGET`)",
            VertexState::WouldChange if !only_warns => {
                " (see `mgmt plan`, then fix the cause, or remove `noop` if it is set)"
            }
            _ => " (`mgmt status` shows the cause to fix)",
        };
        let label = if only_warns { "reported only" } else { state_label(state.word()) };
        let text = format!("{} {label}: {}{remedy}", names.len(), some_of(&names));
        (!names.is_empty()).then_some(HealthReason { grade: health_grade(grade), topic: HealthTopic::Resources, text })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::{HostCondition, ResourceFacts};

    #[test]
    fn a_warning_is_not_listed_as_a_change() {
        use mgmt_engine::reason::Reason;

        let resource = |name: &str, reason| ResourceFacts::new(name.to_owned(), Some(reason));
        let mut facts = HealthFacts::new(Vec::new(), &[]);
        facts.resources = vec![resource("a", Reason::Noop), resource("b", Reason::ReportedOnlyWarning)];
        let reasons = grade_host(&facts).reasons;
        let starts = Vec::from_iter(reasons.iter().filter_map(|reason| reason.text.split(" (").next()));
        assert_eq!(starts, ["1 would change: a", "1 reported only: b"]);
    }

    #[test]
    fn conditions_for_monitoring_stop_no_run_verification_or_reboot() {
        let text = || "text".to_owned();
        for (condition, grade) in [
            (HostCondition::NoQuorum(text()), HealthGrade::Critical),
            (HostCondition::SiteNotJoined { site: text() }, HealthGrade::Critical),
            (HostCondition::MastersFull { hosts: vec![text()] }, HealthGrade::Critical),
            (HostCondition::DeployWarning(text()), HealthGrade::Warning),
            (HostCondition::LowDisk(text()), HealthGrade::Warning),
            (HostCondition::Warning(text()), HealthGrade::Warning),
        ] {
            let facts = HealthFacts::new(vec![condition], &[]);
            assert_eq!(grade_host(&facts).grade, grade, "{facts:?}");
            for consumer in [Consumer::Run, Consumer::Verification, Consumer::Reboot] {
                assert_eq!(verdict(&facts, consumer).grade(), Grade::Ok, "{facts:?}");
            }
        }
    }
}
