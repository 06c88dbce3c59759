//! Everything that a master can put before a host. With `MGMT_SLOW=1` it tries 100,000 times.

use std::time::Duration;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::blobs::{BlobPart, BlobStore};
use mgmt_agent::deploy::files::bundle::{BundleEntry, BundleList};
use mgmt_agent::deploy::host::choice::{SiteOffer, time_to_wait};
use mgmt_agent::deploy::host::state::HostDeployState;
use mgmt_agent::deploy::records::{DeployWave, HostPermit, Rollout, RolloutState, follow_key_lists};
use mgmt_agent::deploy::signed::command::{DeployDecision, OperatorAction, OperatorCommand};
use mgmt_agent::deploy::signed::keys::{KeyList, KeyRight};
use mgmt_agent::deploy::signed::manifest::{BundleId, DeployManifest};
use mgmt_agent::deploy::signed::text::{Signed, SignedText};
use mgmt_agent::deploy::signed::trust::SiteTrust;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_site::host_choice::HostSelector;
use mgmt_testkit::is_slow_run;
use mgmt_testkit::random::Random;

use super::seeds::for_each_seed;
use super::signers::{START_MS, key_list, manifest, new_site, sign, sign_in};

/// Every seed with which a forgery has ever succeeded.
const FAILED_SEEDS: &[u64] = &[];
const ATTEMPTS_PER_SEED: usize = 100;

fn done_offer(number: u64, text: SignedText) -> SiteOffer {
    SiteOffer {
        rollout: Rollout { number, done: Some(number), ..Rollout::default() },
        done: Some(text),
        ..SiteOffer::default()
    }
}

fn accepts(offer: &SiteOffer, state: &HostDeployState, site: &ObeyedSite) -> bool {
    offer.versions(state, site, START_MS).iter().any(|version| version.manifest.is_ok())
}

/// Changes a text, or takes the signatures of another one.
fn alter(random: &mut Random, signed: &SignedText, others: &[SignedText]) -> SignedText {
    let (mut text, mut signatures) = (signed.text.clone(), signed.signatures.clone());
    let place = random.below(text.len());
    match random.below(6) {
        0 => text.truncate(place),
        1 => text.insert(place, random.pick(&[' ', '1', '9', 'a'])),
        2 => {
            let digits: Vec<_> =
                text.match_indices(|letter: char| letter.is_ascii_digit()).map(|(place, _)| place).collect();
            let place = random.pick(&digits);
            text.replace_range(place..=place, if &text[place..=place] == "7" { "8" } else { "7" });
        }
        3 => signatures.clear(),
        4 => signatures.iter_mut().for_each(|signature| signature.truncate(random.below(signature.len() - 40))),
        _ => {
            signatures =
                random.pick(&others.iter().filter(|other| other.text != text).collect::<Vec<_>>()).signatures.clone()
        }
    }
    SignedText { text, signatures }
}

#[test]
fn no_forgery_succeeds() {
    let ((site, first), (_, staging)) = (new_site("prod"), new_site("staging"));
    // Key 1 was removed, and key 3 may only sign commands. Key 9 is that of the master.
    let mut second = key_list("prod", Some(first.list()), &[2, 3]);
    second.keys[1].may = [KeyRight::Command].into();
    let trust = SiteTrust::advance(Some(&first), site.id, sign(&second, &[2])).unwrap();
    let (runs, next) = (sign(&manifest(&trust, 57), &[2]), manifest(&trust, 58));
    let mut state = HostDeployState::default();
    (state.trust, state.runs, state.rollback_targets) =
        (Some(trust.clone()), Some(runs.clone()), Some(mgmt_agent::deploy::host::state::RollbackTargets::default()));
    let command = |site, action| OperatorCommand { site, time_ms: START_MS, hosts: HostSelector::default(), action };
    let decision = |manifest, decision| command(site.id, OperatorAction::Decide { manifest, decisions: 0, decision });
    let (back, third) =
        (decision(runs.hash(), DeployDecision::RollBack), key_list("prod", Some(trust.list()), &[2, 9]));
    let genuine: [SignedText; 3] = [sign(&next, &[2]).into(), sign(&third, &[2]).into(), sign(&back, &[2]).into()];
    let mut forged: Vec<SignedText> = [1, 3, 9].map(|key| sign(&next, &[key]).into()).into();
    forged.extend(
        [
            sign(&manifest(&trust, 56), &[2]),
            runs.clone(),
            sign(&manifest(&staging, 58), &[2]),
            sign(&manifest(&first, 58), &[1]),
            sign_in("order@mgmt", &next, &[2]),
            sign_in("git", &next, &[2]),
        ]
        .map(Into::into),
    );
    forged.extend([&[9][..], &[1, 9], &[3, 9]].map(|keys| sign(&third, keys).into()));
    forged.extend(
        [
            sign(&key_list("prod", Some(trust.list()), &[9]), &[2]),
            sign(&key_list("prod", Some(first.list()), &[1, 9]), &[1]),
            first.list().clone(),
        ]
        .map(Into::into),
    );
    forged.extend(
        [sign(&back, &[1]), sign(&back, &[3]), sign(&OperatorCommand { site: staging.site(), ..back.clone() }, &[2])]
            .map(Into::into),
    );
    forged.extend(
        [decision(runs.hash(), DeployDecision::Stop), decision(ContentHash::of("other"), DeployDecision::RollBack)]
            .map(|command| sign(&command, &[2]).into()),
    );
    let all = [&genuine[..], &forged].concat();

    let succeeds = |text: &SignedText, random: &mut Random| {
        let (number, stage) = (
            random.pick(&[58, 58, 58, 57, 56, u64::MAX]),
            random.pick(&[RolloutState::InProgress, RolloutState::Done, RolloutState::Halted]),
        );
        let mut offer = done_offer(number, text.clone());
        (offer.rollout.state, offer.rollout.abort, offer.newest) = (stage, Some(text.clone()), Some(text.clone()));
        offer.permit = Some(HostPermit {
            number,
            wave: DeployWave::Canary,
            group: String::new(),
            is_open: true,
            has_short_soak: false,
        });
        let lists = Vec::from_iter(Signed::<KeyList>::try_from(text.clone()));
        accepts(&offer, &state, &site)
            || offer.aborted_by(&state).is_some()
            || follow_key_lists(Some(trust.clone()), site.id, lists).as_ref() != Some(&trust)
    };
    let random = &mut Random::new(1);
    assert!(genuine.iter().all(|text| (0..100).any(|_| succeeds(text, random))), "the test can tell a success");
    for_each_seed(FAILED_SEEDS, if is_slow_run() { 1000 } else { 30 }, |seed| {
        let random = &mut Random::new(seed);
        for attempt in 0..ATTEMPTS_PER_SEED {
            let text = match random.below(4) {
                0 => random.pick(&forged),
                1 => {
                    let text = random.pick(&forged);
                    // The right signature for the right text is no forgery.
                    Some(alter(random, &text, &all)).filter(|altered| !genuine.contains(altered)).unwrap_or(text)
                }
                _ => alter(random, &genuine[attempt % 3], &all),
            };
            assert!(!succeeds(&text, random), "attempt {attempt}: {text:?}");
        }
    });
}

#[test]
fn a_new_host_keeps_to_its_line_and_to_the_times() {
    let (site, first) = new_site("prod");
    let old = sign(&manifest(&first, 5), &[1]);
    let second = KeyList { confirms: Some(old.hash()), ..key_list("prod", Some(first.list()), &[2]) };
    let second = SiteTrust::advance(Some(&first), site.id, sign(&second, &[2])).unwrap();
    let takes = |trust: &SiteTrust, line: &str, version: &Signed<DeployManifest>| {
        let mut state = HostDeployState::default();
        state.trust = Some(trust.clone());
        accepts(
            &done_offer(version.number, version.clone().into()),
            &state,
            &format!("{}@{line}", site.label()).parse().unwrap(),
        )
    };
    let (stolen, too_new) = (
        sign(&manifest(&first, u64::MAX), &[1]),
        sign(&DeployManifest { agent: [99, 0, 0], ..manifest(&first, 6) }, &[1]),
    );
    assert_eq!(
        [takes(&first, "5", &old), takes(&first, "6", &old), takes(&first, "0", &too_new)],
        [true, false, false]
    );
    assert_eq!(
        [takes(&second, "5/2", &old), takes(&second, "5/2", &stolen), takes(&first, "5/2", &stolen)],
        [true, false, false]
    );
    let mut state = HostDeployState::default();
    state.runs = Some(stolen);
    assert!(state.is_new(&manifest(&second, 6)), "a new list outranks the highest number");

    assert!(first.check_manifest(&old, START_MS + 31 * 86_400_000).unwrap_err().contains("expired"));
    let pause = OperatorCommand {
        site: site.id,
        time_ms: START_MS,
        hosts: HostSelector::default(),
        action: OperatorAction::Resume { targets: Vec::new() },
    };
    assert_eq!(
        [0, 599_000, 601_000].map(|age| first.check_command(&sign(&pause, &[1]), START_MS + age).is_ok()),
        [true, true, false]
    );
    let version = DeployManifest { canary: Some("web1".to_owned()), ..manifest(&first, 6) };
    let wait =
        |host, known_s, now_ms| time_to_wait(&version, host, None, Duration::from_secs(known_s), now_ms).as_secs();
    assert_eq!(
        [wait("web1", 0, START_MS), wait("web2", 0, START_MS), wait("web2", 4, 0), wait("web2", 0, START_MS + 10_000)],
        [0, 10, 6, 0]
    );
}

#[test]
fn a_forged_permit_cannot_shorten_the_canary_or_the_wait_for_new_files() {
    let trust = new_site("prod").1;
    let mut version = DeployManifest { canary: Some("web1".to_owned()), ..manifest(&trust, 6) };
    assert_eq!(version.soak_of("web2", true).as_secs(), 10, "no shorter soak is signed");
    version.policy.later_soak_ms = Some(2000);
    let soaks = [("web1", true), ("web2", false), ("web2", true)].map(|(host, it)| version.soak_of(host, it).as_secs());
    assert_eq!(soaks, [10, 10, 2]);
    let wait = |version: &_, files| time_to_wait(version, "web2", Some(files), Duration::ZERO, START_MS).as_secs();
    assert_eq!([manifest(&trust, 5).files, version.files].map(|files| wait(&version, files)), [10, 0]);
    version.removals.push("file[/srv]".to_owned());
    assert_eq!(wait(&version, version.files), 10);
}

#[test]
fn only_the_signed_files_are_stored() {
    let content = b"signed".to_vec();
    let file = BundleEntry::File { hash: ContentHash::of(&content), size: 6, executable: false };
    let list = |entries: &[(&str, BundleEntry)]| {
        let entries =
            entries.iter().cloned().chain([("graph.yaml", file.clone())]).map(|(path, entry)| (path.to_owned(), entry));
        serde_json::to_vec(&BundleList {
            graph: "graph.yaml".to_owned(),
            entries: entries.collect(),
            private_modes: Default::default(),
        })
        .unwrap()
    };
    let link = |target: &str| BundleEntry::Link(target.to_owned());
    for entries in [
        &[("../a", file.clone())][..],
        &[("/a", file.clone())],
        &[("a", link("/etc"))],
        &[("a", link("../b"))],
        &[("a", link(".")), ("b", link("a/.."))],
        &[("a", link(".")), ("a/b", file.clone())],
    ] {
        assert!(BundleList::parse(&list(entries)).is_err(), "{entries:?}");
    }
    let (scratch, list) = (tempfile::tempdir().unwrap(), list(&[]));
    let (blobs, bundle) = (
        BlobStore::new(scratch.path().join("files")),
        BundleId { hash: ContentHash::of(&list), size: list.len() as u64 },
    );
    let send = |hash, bytes: &[u8]| {
        blobs.receive(
            bundle,
            &BlobPart::fill(BlobPart::all_of(hash, bytes.len() as u64).collect(), |_, _, _| Ok(bytes.to_vec()))
                .unwrap(),
        )
    };
    assert_eq!(send(bundle.hash, &list).unwrap().len(), 1);
    for (hash, bytes) in [
        (ContentHash::of(&content), &b"forged"[..]),
        (ContentHash::of(&content), b"signed and more"),
        (ContentHash::of("other"), b"other"),
    ] {
        assert!(send(hash, bytes).is_err(), "{bytes:?}");
    }
    assert_eq!(send(ContentHash::of(&content), b"sig").unwrap().len(), 1);
    assert!(blobs.unpack(bundle, &scratch.path().join("early")).is_err());
    assert_eq!(send(ContentHash::of(&content), &content).unwrap(), []);
    assert_eq!(std::fs::read(blobs.unpack(bundle, &scratch.path().join("site")).unwrap()).unwrap(), content);
}
