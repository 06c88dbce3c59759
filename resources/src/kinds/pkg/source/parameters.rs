//! The parameters of a source. No value can add a field or an entry to the files.

use std::collections::BTreeMap;
use std::path::Path;

use mgmt_host::system::packages::model::Provider;

use crate::kind::{
    BuildContext, DependencyKey, PackageStep, ParamInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::kinds::pkg::source::definition::{Pin, SourceDefinition, Verification, place_of};
use crate::kinds::pkg::source::key::SigningKey;

pub(super) static FIELDS: &[ParamInfo] = &[
    field("url", ParamType::Text, "", "The repository URL, without a password. Required, except with `state: absent`."),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the repository is configured."),
    field("key", ParamType::Text, "", "The repository's public OpenPGP (GPG) key, ASCII-armored."),
    field("key_file", ParamType::Path, "", "A key file, ASCII-armored or binary."),
    field("key_url", ParamType::Text, "", "The HTTP or HTTPS URL of a key file."),
    field(
        "fingerprint",
        ParamType::Texts,
        "all keys in the file",
        "The fingerprints of the primary keys to trust. Each must be in the file; other keys are dropped. Required \
         with `key_url`.",
    ),
    field(
        "trusted",
        ParamType::Bool,
        "false",
        "Skip signature verification. An attacker who controls the repository or the connection gets root.",
    ),
    field(
        "suites",
        ParamType::Texts,
        "the release's codename",
        "apt: the suites. A flat repository's suite ends with a slash, as in `./`.",
    ),
    field("components", ParamType::Texts, "main; none for a flat repository", "apt: the components."),
    field("architectures", ParamType::Texts, "the host's architectures", "apt: the architectures."),
    field("types", ParamType::Texts, "deb", "apt: `deb`, `deb-src` or both."),
    field(
        "pin_priority",
        ParamType::Text,
        "no pin",
        "apt: the pin priority. Above 500, pinned versions are preferred to newer ones. From 1000, apt also \
         downgrades to them. Below 0, they are never installed.",
    ),
    field(
        "pin",
        ParamType::Text,
        "this repository's versions",
        "apt: the versions to pin, such as `version 2.*` or `release n=trixie-backports`.",
    ),
    field("pin_packages", ParamType::Texts, "all", "apt: the packages to pin, by name or pattern."),
    field(
        "options",
        ParamType::TextMap,
        "",
        "Further fields, such as `Check-Valid-Until` for apt, or `priority` and `includepkgs` for dnf.",
    ),
    field(
        "provider",
        ParamType::Choice(&["auto", "apt", "dnf"]),
        "auto",
        "The package manager. `auto` uses apt if an apt-only parameter is set, and otherwise the distribution's own.",
    ),
];

const APT_PARAMETERS: [&str; 7] =
    ["suites", "components", "architectures", "types", "pin_priority", "pin", "pin_packages"];
/// The fields that parameters decide.
const OWN_FIELDS: &str =
    "types uris suites components architectures signed-by trusted enabled name baseurl gpgcheck gpgkey";
const NAME_BYTES_MAX: usize = 100;

fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic() && !"#\"".contains(c))
}

/// Takes parameters, and collects their problems.
/// A PPA without a name is called `ppa`.
fn ppa_advice(archive: &str) -> String {
    let (owner, name) = archive.split_once('/').unwrap_or((archive, "ppa"));
    let (owner, name) = (owner.escape_debug(), name.escape_debug());
    format!(
        "cannot be the short name of a PPA: write https://ppa.launchpadcontent.net/{owner}/{name}/ubuntu, and put the \
         signing key from the PPA's page into `key`"
    )
}

struct ParamReader<'p> {
    params: &'p mut Params,
    problems: Vec<ParamProblem>,
}

impl ParamReader<'_> {
    fn require(&mut self, is_right: bool, field: &'static str, message: &str) {
        self.problems.extend((!is_right).then(|| ParamProblem::new(field, message)));
    }

    fn words(&mut self, field: &'static str, default: Option<&str>) -> Vec<String> {
        let words = self.params.texts(field);
        self.require(words.iter().all(|word| is_word(word)), field, "needs single words: write several as a list");
        if words.is_empty() { Vec::from_iter(default.map(str::to_owned)) } else { words }
    }

    fn url(&mut self, is_absent: bool) -> String {
        let Some(url) = self.params.non_empty_text("url") else {
            self.require(is_absent, "url", "is required: the repository URL");
            return String::new();
        };
        if let Some(archive) = url.strip_prefix("ppa:") {
            self.require(false, "url", &ppa_advice(archive));
            return url;
        }
        self.require(
            is_word(&url) && url.contains(":/"),
            "url",
            "has to be a single URL, such as https://example.com/debian",
        );
        let has_user =
            url.split_once("://").and_then(|(_, rest)| rest.split('/').next()).is_some_and(|host| host.contains('@'));
        self.require(
            !has_user,
            "url",
            "contains credentials, which all users could read: put them into a file in \
             /etc/apt/auth.conf.d, or into dnf.conf",
        );
        url
    }

    fn options(&mut self) -> BTreeMap<String, String> {
        let options = self.params.map("options");
        for (name, value) in &options {
            self.require(
                is_name(name) && !value.contains(char::is_control),
                "options",
                &format!("{name:?} needs a plain name, and a value of one line"),
            );
            let is_own = OWN_FIELDS.split(' ').any(|own| name.eq_ignore_ascii_case(own));
            self.require(!is_own, "options", &format!("{name} is derived from other parameters: use those"));
        }
        options
    }

    fn pin(&mut self) -> Option<Pin> {
        let Some(priority) = self.params.non_empty_text("pin_priority") else {
            self.require(
                !self.params.has("pin") && !self.params.has("pin_packages"),
                "pin_priority",
                "is required for a pin, such as 900",
            );
            return None;
        };
        self.require(
            priority.parse::<i16>().is_ok_and(|number| number != 0),
            "pin_priority",
            "has to be a whole number from -32768 to 32767, other than 0",
        );
        let packages = self.words("pin_packages", Some("*")).join(" ");
        let Some(pin) = self.params.non_empty_text("pin") else {
            return Some(Pin { packages, selector: None, priority });
        };
        let pin_type = pin.trim_end().split_once(' ').unwrap_or_default().0;
        let is_valid = ["version", "release", "origin"].contains(&pin_type) && !pin.contains(char::is_control);
        self.require(
            is_valid,
            "pin",
            "has to be one line that starts with version, release or origin, such as `version 2.*`",
        );
        self.require(
            pin_type != "version" || packages != "*",
            "pin_packages",
            "is required: apt ignores a version pin that applies to all packages",
        );
        Some(Pin { packages, selector: Some(pin), priority })
    }
}

pub(super) fn parse(
    params: &mut Params,
    context: &BuildContext<'_>,
) -> Result<(SourceDefinition, Option<SigningKey>), Vec<ParamProblem>> {
    let (name, machine) = (context.original_name.to_owned(), &context.host.system_info);
    let for_apt = APT_PARAMETERS.into_iter().find(|field| params.has(field));
    let chosen = params.non_empty_text("provider").filter(|provider| provider != "auto");
    let provider = Provider::chosen(chosen.as_deref().or(for_apt.map(|_| "apt")), machine);
    let is_absent = params.text("state").is_some_and(|state| state == "absent");
    let is_trusted = params.bool("trusted").unwrap_or(false);
    let mut problems = Vec::new();
    let key = SigningKey::parse(params, provider).map_err(|problem| problems.push(problem)).ok().flatten();
    let mut reader = ParamReader { params, problems };
    reader.require(is_name(&name), "name", "becomes part of file names: use up to 100 letters, digits, and - _ .");
    reader.require(
        provider != Provider::Dnf || name != "main",
        "name",
        "is reserved for dnf's own settings: choose another name",
    );
    if let Some(field) = for_apt {
        reader.require(
            provider == Provider::Apt,
            field,
            "is only for apt: dnf has `priority` and `includepkgs` in `options`",
        );
    }
    reader.require(!is_trusted || key.is_none(), "trusted", "would make the key useless: give only one of them");
    let url = reader.url(is_absent);
    let types = reader.words("types", Some("deb"));
    reader.require(
        types.iter().all(|word| word == "deb" || word == "deb-src"),
        "types",
        "can have only deb and deb-src",
    );
    let suites = reader.words("suites", machine.os.codename.as_deref().filter(|_| provider == Provider::Apt));
    let is_flat = suites.iter().any(|suite| suite.ends_with('/'));
    let components = reader.words("components", (!is_flat).then_some("main"));
    reader.require(
        !is_flat || components.is_empty(),
        "components",
        "do not exist in a suite that ends with a slash: remove them",
    );
    let source = SourceDefinition {
        architectures: reader.words("architectures", None),
        options: reader.options(),
        shared_keys: BTreeMap::new(),
        pin: reader.pin().filter(|_| !is_absent),
        verification: match &key {
            Some(_) => Verification::OwnKey,
            None if is_trusted => Verification::None,
            None => Verification::KeysOfHost,
        },
        name,
        provider,
        is_absent,
        url,
        types,
        suites,
        components,
    };
    if reader.problems.is_empty() { Ok((source, key.filter(|_| !is_absent))) } else { Err(reader.problems) }
}

pub(super) fn relations(source: &SourceDefinition, key: Option<&SigningKey>) -> ResourceRelations {
    let needs_tls = !source.is_absent && (source.url.contains("https:") || key.is_some_and(SigningKey::needs_tls));
    let step = if needs_tls { PackageStep::TlsSources } else { PackageStep::PlainSources };
    let further: Vec<_> = [source.key_path()].into_iter().chain(source.pin_paths()).collect();
    let mut wants = step.earlier();
    wants.extend(key.and_then(SigningKey::file).map(Path::to_owned).map(DependencyKey::Path));
    let offer = [vec![place_of(&source.url)], source.suites.clone(), source.components.clone(), source.types.clone()];
    let offer = if source.provider == Provider::Apt { offer.concat().join(" ") } else { place_of(&source.url) };
    ResourceRelations {
        owns: Some(source.path()),
        exclusive_name: (!source.url.is_empty()).then(|| format!("the package source {offer}")),
        uses: further.clone(),
        also_writes: further,
        // It edits other files with sources, so it has to know the paths of other resources.
        manages_members: true,
        provides: vec![DependencyKey::PackageStep(step)],
        wants,
        ..ResourceRelations::default()
    }
}
