//! What a deploy of version 3 prints for given reports of hosts.

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::records::HostStage::{Applying, Planned, RolledBack, RollingBack, Verified};
use mgmt_agent::deploy::records::{HostReport, HostService};

use super::*;

const WHY: &str = "after 5 s: exec[fails]: exit status 1";

fn site(state: RolloutState, stages: &[HostStage], why: &str) -> SiteSnapshot {
    let host = |&stage: &HostStage| {
        let runs = Some((if stage == Verified { 3 } else { 2 }, ContentHash::of("")));
        let offer = Some(OfferReport { stage, ..OfferReport::waiting(3, why) });
        let report = HostReport { runs, offer, ..HostReport::default() };
        SiteHost {
            report,
            permit: None,
            labels: HostLabels::default(),
            is_master: false,
            silent_ms: None,
            service: HostService::default(),
        }
    };
    let rollout = Rollout { number: 3, state, done: Some(2), why: "b rolled back".to_owned(), ..Rollout::default() };
    let hosts = ('a'..='z').map(String::from).zip(stages.iter().map(host)).collect();
    SiteSnapshot { rollout, hosts, ..SiteSnapshot::default() }
}

fn text(lines: &[StatusLine]) -> String {
    lines.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_failure_is_printed_once_whichever_stages_are_seen() {
    let (failed, back) = ("  b  FAILED  exec[fails]: exit status 1", "  b  rolled back to version 2 after 5 s");
    let step = |shown: &mut ShownProgress, stage, why: &str| {
        text(&shown.update(&site(RolloutState::InProgress, &[Planned, stage], why), Duration::ZERO, false))
    };
    let shown = &mut ShownProgress::default();
    assert_eq!([Applying, RollingBack, RollingBack].map(|stage| step(shown, stage, WHY)), ["", failed, ""]);
    assert_eq!(step(shown, RolledBack, &format!("{WHY}; not restored: /a")), format!("{back}; not restored: /a"));
    assert_eq!(step(&mut ShownProgress::default(), RolledBack, WHY), format!("{failed}\n{back}"));
}

#[test]
fn a_slow_step_is_live_on_a_terminal_and_printed_once_in_a_pipe() {
    let site = site(RolloutState::InProgress, &[Planned, Applying], "");
    for (is_live, expected) in [(true, ""), (false, "  b  applying")] {
        let mut shown = ShownProgress::default();
        let lines = [0, 29, 30, 60].map(|second| text(&shown.update(&site, Duration::from_secs(second), is_live)));
        assert_eq!(lines, ["", "", expected, ""]);
        assert_eq!(text(&shown.live(&site, Duration::from_secs(61))), "  b  applying (61 s)");
    }
}

#[test]
fn the_summary_counts_hosts_and_does_not_repeat_the_failure() {
    let stopped = site(RolloutState::Stopped, &[Planned, RolledBack, Planned, Planned], WHY);
    let expected = "Deploy stopped: 0 updated, 1 rolled back, 3 not started. All hosts run version 2.";
    assert_eq!(summary::totals(&stopped).to_string(), expected);
    assert!(summary::reasons(&stopped).is_empty());
    let busy = summary::totals(&site(RolloutState::Stopped, &[Applying], ""));
    assert_eq!(busy.to_string(), "Deploy stopped: 0 updated, 1 in progress. Version 3 is on 0 of 1 host.");
}

#[test]
fn advice_lists_only_commands_that_change_something() {
    let advice = |stages: &[HostStage], keys| summary::advice(&site(RolloutState::Stopped, stages, WHY), keys);
    let skip = "Fix the error and deploy again, or run `mgmt deploy continue` to finish deploying version 3 \
        without b.";
    assert_eq!(advice(&[Planned, RolledBack], true), ["Fix the error and deploy again."]);
    assert_eq!(advice(&[Verified, RolledBack, Planned], true), [skip, "To roll back a, run `mgmt deploy abort`."]);
    assert_eq!(advice(&[RolledBack], true), ["Fix the error and deploy again."]);
    assert_eq!(advice(&[Verified, RolledBack, Planned], false)[0], "Fix the error and deploy again.");
}

#[test]
fn a_rollback_is_awaited_briefly_although_the_host_still_counts_as_off() {
    let is_awaited = |stage, ended_for| {
        let site = site(RolloutState::Stopped, &[stage], WHY);
        let host = SiteHost { silent_ms: Some(3_600_000), ..site.hosts["a"].clone() };
        is_moving(&host, &site.rollout, ended_for, false)
    };
    assert!(is_awaited(RollingBack, Duration::ZERO));
    assert!(!is_awaited(RollingBack, RETURN_DELAY_MAX));
    assert!(!is_awaited(Applying, Duration::ZERO));
}

#[test]
fn a_revocation_that_skips_a_host_is_a_warning() {
    let warnings = |state, stages: &[HostStage]| {
        let mut site = site(state, stages, "paused");
        let offer = site.hosts.get_mut("a").and_then(|host| host.report.offer.as_mut()).expect("an offer");
        offer.notes.revokes = vec!["cleo (login)".to_owned()];
        result_warnings(&site)
    };
    let expected = "! access that version 3 revokes may still be open on b, until the version is applied there: \
        cleo (login)";
    assert_eq!(warnings(RolloutState::Done, &[Verified, HostStage::Waiting]), [expected]);
    assert_eq!(warnings(RolloutState::Stopped, &[Verified, RolledBack]), [expected]);
    assert!(warnings(RolloutState::Done, &[Verified, Verified]).is_empty());
    assert!(warnings(RolloutState::InProgress, &[Verified, Planned]).is_empty());
    assert!(result_warnings(&site(RolloutState::Done, &[Verified, HostStage::Waiting], "paused")).is_empty());
}
