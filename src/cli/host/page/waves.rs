//! Decides what the page shows of the newest deploy of a site: the wave of each host, and how far it is. Pure.

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{DeployWave, HostStage, RolloutState};
use mgmt_base::time::rfc3339_of_ms;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct DeployView {
    site: String,
    #[serde(flatten)]
    version: VersionNote,
    state: RolloutState,
    wave: DeployWave,
    why: String,
    is_unconfirmed: bool,
    hosts: Vec<WaveHost>,
}

/// What the manifest says about a version. Its signature is not checked: the page only shows it.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct VersionNote {
    pub(super) number: u64,
    message: String,
    signed: Option<String>,
    #[serde(skip)]
    canary: Option<String>,
}

#[derive(Debug, Serialize)]
struct WaveHost {
    host: String,
    /// `None` until the leader has chosen its wave.
    wave: Option<DeployWave>,
    progress: HostProgress,
    why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum HostProgress {
    #[serde(rename = "no answer")]
    Silent,
    #[serde(rename = "went back")]
    RolledBack,
    #[serde(rename = "going back")]
    RollingBack,
    Waiting,
    #[serde(rename = "changing")]
    Applying,
    #[serde(rename = "on trial")]
    Verifying,
    #[serde(rename = "good")]
    Verified,
    #[serde(rename = "not begun")]
    NotStarted,
}

impl VersionNote {
    /// The note about the newest version of a snapshot that has its texts.
    pub(super) fn of(snapshot: &SiteSnapshot) -> Self {
        let number = snapshot.rollout.number;
        let manifest = snapshot.manifests.iter().find(|manifest| manifest.number == number);
        Self {
            number,
            message: manifest.map(|manifest| manifest.message.clone()).unwrap_or_default(),
            signed: manifest.map(|manifest| rfc3339_of_ms(manifest.time_ms)),
            canary: manifest.and_then(|manifest| manifest.canary.clone()),
        }
    }
}

impl DeployView {
    pub(super) fn new(
        site: String,
        snapshot: SiteSnapshot,
        version: VersionNote,
        is_silent: impl Fn(&str) -> bool,
    ) -> Self {
        let rollout = snapshot.rollout;
        let wave_host = |(name, host): (String, SiteHost)| {
            let permit = host.permit.as_ref().filter(|permit| permit.number == rollout.number);
            // When a deploy is done, the hosts that come late need no permit.
            let expected = match rollout.state {
                _ if version.canary.as_ref() == Some(&name) => Some(DeployWave::Canary),
                RolloutState::Done => Some(DeployWave::Rest),
                _ => None,
            };
            let (progress, why) = progress(&host, rollout.number);
            let progress = if is_silent(&name) { HostProgress::Silent } else { progress };
            WaveHost { host: name, wave: permit.map(|permit| permit.wave).or(expected), progress, why }
        };
        let hosts = snapshot.hosts.into_iter().map(wave_host).collect();
        let is_unconfirmed = snapshot.is_unconfirmed;
        Self { site, version, state: rollout.state, wave: rollout.wave, why: rollout.why, is_unconfirmed, hosts }
    }
}

fn progress(host: &SiteHost, number: u64) -> (HostProgress, String) {
    let offer = host.report.offer_of(number);
    let progress = match offer.map(|offer| offer.stage) {
        Some(HostStage::Waiting) => HostProgress::Waiting,
        Some(HostStage::Applying) => HostProgress::Applying,
        Some(HostStage::Verifying) => HostProgress::Verifying,
        Some(HostStage::RollingBack) => HostProgress::RollingBack,
        Some(HostStage::RolledBack) => HostProgress::RolledBack,
        _ if host.report.runs.is_some_and(|(runs, _)| runs == number) => HostProgress::Verified,
        Some(HostStage::Planned | HostStage::Verified) | None => HostProgress::NotStarted,
    };
    (progress, offer.map(|offer| offer.why.clone()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn permits_and_reports_of_earlier_versions_do_not_count() {
        let host = |number: u64, stage: &str, wave: &str| -> Value {
            let offer = json!({"number": number, "stage": stage, "changes": 1, "group": "", "why": ""});
            let runs = (stage == "good").then(|| json!([number, "0".repeat(64)]));
            json!({"report": {"runs": runs, "offer": offer, "keys": 1, "labels": {}}, "labels": {}, "is_master": false,
                "service": {"serving": [], "withdrawn": []},
                "permit": {"number": number, "wave": wave, "group": "", "is_open": true}})
        };
        let snapshot = json!({"keys": [], "manifests": [], "is_unconfirmed": false,
            "turn": {"number": 2, "state": "open", "wave": "tenth", "why": "", "decisions": 0},
            "hosts": {"a": host(2, "good", "first"), "b": host(2, "watched", "tenth"), "c": host(1, "good", "first"),
                "off": host(2, "good", "tenth")}});
        let snapshot = SiteSnapshot::deserialize(snapshot).unwrap();
        let view = DeployView::new(String::new(), snapshot, VersionNote::default(), |host| host == "off");
        assert_eq!(
            view.hosts.iter().map(|host| (host.wave, host.progress)).collect::<Vec<_>>(),
            [
                (Some(DeployWave::Canary), HostProgress::Verified),
                (Some(DeployWave::Tenth), HostProgress::Verifying),
                (None, HostProgress::NotStarted),
                (Some(DeployWave::Tenth), HostProgress::Silent),
            ]
        );
    }
}
