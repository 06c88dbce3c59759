//! A unit's state, as reported by systemd.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use zbus::Variant;

use crate::system::hex::hex;

/// How a job ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobResult {
    /// Successfully.
    Done,
    /// With another result from systemd: `failed`, `timeout`, `dependency`, `canceled`, `skipped`, ….
    Other(String),
    /// It was cancelled, because the caller received its stop signal.
    Cancelled,
    /// It has ended, but the result was lost. The unit's state shows it.
    Unknown,
}

/// Whether systemd has loaded a unit's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadState {
    /// The file is loaded.
    Loaded,
    /// There is no such file.
    Missing,
    /// The unit is masked: its file is a link to `/dev/null`, and it cannot be started.
    Masked,
    /// The file cannot be used; [`SystemdUnit::load_error`] contains the reason.
    Bad,
}

/// A unit's activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActiveState {
    /// It runs, or has run and counts as active (`RemainAfterExit=`).
    Active,
    /// It runs and is reloading its configuration.
    Reloading,
    /// It does not run.
    Inactive,
    /// It does not run, because it failed.
    Failed,
    /// It is being started.
    Activating,
    /// It is being stopped.
    Deactivating,
}

/// The present state of a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemdUnit {
    /// The unit's own name. It differs from the requested name if that is an alias.
    pub id: String,
    /// Whether its file is loaded.
    pub load: LoadState,
    /// systemd's reason if the file is [`LoadState::Bad`].
    pub load_error: String,
    /// Its activity.
    pub active: ActiveState,
    /// The detailed activity, in terms of the unit's type: `running`, `exited`, `auto-restart`.
    pub sub_state: String,
    /// The path of its file.
    pub fragment_path: Option<PathBuf>,
    /// The paths of its drop-ins.
    pub drop_in_paths: Vec<PathBuf>,
    /// The file from which a generator has made its file, such as `/etc/init.d/name` or `/etc/fstab`.
    pub source_path: Option<PathBuf>,
    /// The sockets, timers and other units that start it.
    pub triggered_by: Vec<String>,
    /// The units that are `PartOf=` it, each with whether it wants or requires that unit.
    pub parts: BTreeMap<String, bool>,
    /// The units whose stop also stops it (`PartOf=`).
    pub part_of: Vec<String>,
    /// When its present run began.
    pub started_at: SystemTime,
    /// Changes with each start, stop and reload.
    pub state_stamp: u64,
    /// Whether another unit, such as a target, wants it.
    pub is_wanted: bool,
    /// Whether the files on disk have changed since systemd loaded them.
    pub needs_reload: bool,
    /// The ID of a waiting or running job of the unit.
    pub job: Option<u32>,
    /// Whether it can be started by hand.
    pub can_start: bool,
    /// Whether it can be stopped by hand.
    pub can_stop: bool,
    /// Whether it can reload its configuration.
    pub can_reload: bool,
    /// The ID of this run in the journal: 32 hexadecimal digits, or empty.
    pub invocation_id: String,
    /// The enablement state, as in `systemctl is-enabled`: `enabled`, `static`, `masked`. Empty if there is no file.
    pub file_state: String,
}

impl SystemdUnit {
    /// Builds a unit from the properties of `org.freedesktop.systemd1.Unit`.
    ///
    /// Its enablement state is the one that systemd has remembered since it was first asked, and may be outdated.
    pub(super) fn from_properties(requested_name: &str, properties: &BTreeMap<String, Variant<'_>>) -> Self {
        let text = |key: &str| match properties.get(key) {
            Some(Variant::Str(text)) => text.as_str(),
            _ => "",
        };
        let flag = |key: &str| matches!(properties.get(key), Some(Variant::Bool(true)));
        let number = |key: &str| if let Some(Variant::U64(number)) = properties.get(key) { *number } else { 0 };
        let path = |key: &str| Some(text(key)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let id = Some(text("Id")).filter(|id| !id.is_empty()).unwrap_or(requested_name);
        Self {
            id: id.to_owned(),
            load: parse_load_state(text("LoadState")),
            load_error: parse_load_error(properties.get("LoadError")),
            active: parse_active_state(text("ActiveState")),
            sub_state: text("SubState").to_owned(),
            fragment_path: path("FragmentPath"),
            drop_in_paths: parse_texts(properties.get("DropInPaths")).into_iter().map(PathBuf::from).collect(),
            source_path: path("SourcePath"),
            triggered_by: parse_texts(properties.get("TriggeredBy")),
            parts: parse_parts(properties),
            part_of: parse_texts(properties.get("PartOf")),
            started_at: UNIX_EPOCH + Duration::from_micros(number("InactiveExitTimestamp")),
            state_stamp: number("StateChangeTimestampMonotonic"),
            is_wanted: ["WantedBy", "RequiredBy"].iter().any(|key| !parse_texts(properties.get(*key)).is_empty()),
            needs_reload: flag("NeedDaemonReload"),
            job: parse_job(properties.get("Job")),
            can_start: flag("CanStart"),
            can_stop: flag("CanStop"),
            can_reload: flag("CanReload"),
            invocation_id: parse_hex(properties.get("InvocationID")),
            file_state: text("UnitFileState").to_owned(),
        }
    }

    /// Whether systemd will restart the unit by itself after a delay. No process runs, and there is no job.
    #[must_use]
    pub fn awaits_restart(&self) -> bool {
        self.active == ActiveState::Activating && self.sub_state.starts_with("auto-restart") && self.job.is_none()
    }

    /// When its present state began.
    pub(super) fn state_began(&self) -> tokio::time::Instant {
        let uptime = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic));
        let age = uptime.unwrap_or_default().saturating_sub(Duration::from_micros(self.state_stamp));
        tokio::time::Instant::now() - age
    }

    /// Whether both are the same state of the unit. The last run of an inactive unit does not count, because systemd may
    /// forget it at any time.
    pub(super) fn is_same_state(&self, other: &Self) -> bool {
        let without_digest = |unit: &Self| Self {
            active: ActiveState::Inactive,
            sub_state: String::new(),
            invocation_id: String::new(),
            job: None,
            is_wanted: false,
            started_at: UNIX_EPOCH,
            state_stamp: 0,
            ..unit.clone()
        };
        UnitStateDigest::of(self) == UnitStateDigest::of(other) && without_digest(self) == without_digest(other)
    }
}

/// The part of a unit's state that events report. Shows whether a subscriber has already seen what an event reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UnitStateDigest {
    pub(super) active: ActiveState,
    pub(super) sub_state: String,
    pub(super) invocation_id: String,
    pub(super) job: Option<u32>,
}

impl UnitStateDigest {
    pub(super) fn of(unit: &SystemdUnit) -> Self {
        let SystemdUnit { active, sub_state, invocation_id, job, .. } = unit;
        Self::new(*active, sub_state.clone(), invocation_id.clone(), *job)
    }

    /// Leaves out the last run of an inactive unit, because systemd may forget it at any time.
    pub(super) fn new(active: ActiveState, sub_state: String, invocation_id: String, job: Option<u32>) -> Self {
        match active {
            ActiveState::Inactive => Self { active, sub_state: String::new(), invocation_id: String::new(), job },
            _ => Self { active, sub_state, invocation_id, job },
        }
    }

    /// Reads the properties in an event. `None` if the event does not contain all of them.
    pub(super) fn from_signal(properties: &BTreeMap<&str, Variant<'_>>) -> Option<Self> {
        let (Variant::Str(active_state), Variant::Str(sub_state)) =
            (properties.get("ActiveState")?, properties.get("SubState")?)
        else {
            return None;
        };
        let invocation_id = parse_hex(Some(properties.get("InvocationID")?));
        Some(Self::new(
            parse_active_state(active_state),
            sub_state.to_string(),
            invocation_id,
            parse_job(Some(properties.get("Job")?)),
        ))
    }
}

fn parse_load_state(word: &str) -> LoadState {
    match word {
        "loaded" | "merged" => LoadState::Loaded,
        "masked" => LoadState::Masked,
        // `stub` is a name that other units refer to and that has not been loaded yet. Reading the unit loads it.
        "not-found" | "stub" => LoadState::Missing,
        _ => LoadState::Bad,
    }
}

fn parse_active_state(word: &str) -> ActiveState {
    match word {
        "active" => ActiveState::Active,
        // `refreshing` and `maintenance` are newer names for similar states: the unit runs, but is busy.
        "reloading" | "refreshing" | "maintenance" => ActiveState::Reloading,
        "failed" => ActiveState::Failed,
        "activating" => ActiveState::Activating,
        "deactivating" => ActiveState::Deactivating,
        _ => ActiveState::Inactive,
    }
}

/// Reads a load error: a pair of the error's name and its message.
fn parse_load_error(value: Option<&Variant<'_>>) -> String {
    let Some(Variant::Structure(pair)) = value else { return String::new() };
    match pair.fields() {
        [_, Variant::Str(message)] => message.trim_end_matches('.').to_owned(),
        _ => String::new(),
    }
}

/// Reads a job: a pair of its ID, which is 0 if there is none, and its path.
fn parse_job(value: Option<&Variant<'_>>) -> Option<u32> {
    let Some(Variant::Structure(pair)) = value else { return None };
    match pair.fields().first() {
        Some(Variant::U32(id)) if *id != 0 => Some(*id),
        _ => None,
    }
}

/// The conditions and assertions that were not met at the last start, from the unit's properties.
pub(super) fn unmet_conditions(properties: &BTreeMap<String, Variant<'_>>) -> Vec<String> {
    let was_unmet = |name: &str| {
        matches!(properties.get(&format!("{name}Result")), Some(Variant::Bool(false)))
            && matches!(properties.get(&format!("{name}Timestamp")), Some(Variant::U64(time)) if *time > 0)
    };
    let names = ["Condition", "Assert"].into_iter().filter(|name| was_unmet(name));
    names.flat_map(|name| parse_unmet(properties.get(&format!("{name}s")))).collect()
}

/// Reads a list of conditions: type, whether one of several is enough (`|`), whether it is negated (`!`), parameter, and
/// a number: negative if it was not met, 0 if that is unknown.
fn parse_unmet(value: Option<&Variant<'_>>) -> Vec<String> {
    let Some(Variant::Array(list)) = value else { return Vec::new() };
    let parse = |value: &Variant<'_>| {
        let Variant::Structure(fields) = value else { return None };
        match fields.fields() {
            [
                Variant::Str(name),
                Variant::Bool(any),
                Variant::Bool(negated),
                Variant::Str(parameter),
                Variant::I32(state),
            ] => {
                let text = format!("{name}={}{parameter}", if *negated { "!" } else { "" });
                Some((*state, *any, text))
            }
            _ => None,
        }
    };
    let conditions: Vec<(i32, bool, String)> = list.iter().filter_map(parse).collect();
    let texts = |is_listed: fn(i32, bool) -> bool| -> Vec<String> {
        let listed = conditions.iter().filter(|(state, any, _)| is_listed(*state, *any));
        listed.map(|(_, _, text)| text.clone()).collect()
    };
    // Alternatives matter only if all of them failed, which is the only reason left without a required one.
    let unmet =
        [texts(|state, any| state < 0 && !any), texts(|state, _| state < 0)].into_iter().find(|list| !list.is_empty());
    unmet.unwrap_or_else(|| match texts(|state, _| state == 0) {
        // systemd forgets the single results when it reloads its unit files.
        several if several.len() > 1 => vec![format!("one of {}", several.join(", "))],
        one => one,
    })
}

fn parse_parts(properties: &BTreeMap<String, Variant<'_>>) -> BTreeMap<String, bool> {
    let wanted = ["Wants", "Requires"].map(|key| parse_texts(properties.get(key))).concat();
    parse_texts(properties.get("ConsistsOf")).into_iter().map(|part| (part.clone(), wanted.contains(&part))).collect()
}

fn parse_texts(value: Option<&Variant<'_>>) -> Vec<String> {
    let Some(Variant::Array(list)) = value else { return Vec::new() };
    let text = |value: &Variant<'_>| match value {
        Variant::Str(text) => Some(text.to_string()),
        _ => None,
    };
    list.iter().filter_map(text).collect()
}

fn parse_hex(value: Option<&Variant<'_>>) -> String {
    let Some(Variant::Array(bytes)) = value else { return String::new() };
    let byte = |value: &Variant<'_>| if let Variant::U8(byte) = value { Some(*byte) } else { None };
    hex(&bytes.iter().filter_map(byte).collect::<Vec<_>>())
}

/// The D-Bus path of the unit with this name. systemd loads the unit when it is accessed there.
pub(super) fn unit_path(unit: &str) -> String {
    let mut path = String::from("/org/freedesktop/systemd1/unit/");
    for (index, byte) in unit.bytes().enumerate() {
        if byte.is_ascii_alphabetic() || (index > 0 && byte.is_ascii_digit()) {
            path.push(byte.into());
        } else {
            path.push_str(&format!("_{byte:02x}"));
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_units_path_is_its_escaped_name() {
        assert_eq!(unit_path("dbus.service"), "/org/freedesktop/systemd1/unit/dbus_2eservice");
        assert_eq!(unit_path("9a@b-c.service"), "/org/freedesktop/systemd1/unit/_39a_40b_2dc_2eservice");
    }

    #[test]
    fn properties_become_a_unit() {
        let mut properties = BTreeMap::from([
            ("Id".to_owned(), Variant::from("a.service")),
            ("LoadState".to_owned(), Variant::from("loaded")),
            ("ActiveState".to_owned(), Variant::from("failed")),
            ("FragmentPath".to_owned(), Variant::from("/etc/systemd/system/a.service")),
            ("DropInPaths".to_owned(), Variant::from(vec!["/etc/systemd/system/a.service.d/x.conf"])),
            ("NeedDaemonReload".to_owned(), Variant::from(true)),
            ("InvocationID".to_owned(), Variant::from(vec![1_u8, 0xab])),
            ("LoadError".to_owned(), Variant::from(("name", "Unit is bad."))),
            ("Job".to_owned(), Variant::from((7_u32, "/x"))),
        ]);
        let unit = SystemdUnit::from_properties("b.service", &properties);
        assert_eq!((unit.id.as_str(), unit.load, unit.active), ("a.service", LoadState::Loaded, ActiveState::Failed));
        assert_eq!((unit.needs_reload, unit.job, unit.invocation_id.as_str()), (true, Some(7), "01ab"));
        assert_eq!((unit.drop_in_paths.len(), unit.load_error.as_str()), (1, "Unit is bad"));
        assert!(!unit.awaits_restart());
        let restarting =
            SystemdUnit { active: ActiveState::Activating, sub_state: "auto-restart".into(), ..unit.clone() };
        assert!(!restarting.awaits_restart() && SystemdUnit { job: None, ..restarting.clone() }.awaits_restart());
        assert!(unit.is_same_state(&unit) && !unit.is_same_state(&restarting));
        assert!(!unit.is_same_state(&SystemdUnit { file_state: "disabled".into(), ..unit.clone() }));
        properties.clear();
        let unit = SystemdUnit::from_properties("b.service", &properties);
        assert_eq!((unit.id.as_str(), unit.load, unit.job), ("b.service", LoadState::Bad, None));
    }

    #[test]
    fn unmet_conditions_read_as_in_the_unit_file() {
        let condition = |name: &str, any: bool, negated: bool, parameter: &str, state: i32| {
            (name.to_owned(), any, negated, parameter.to_owned(), state)
        };
        let unmet = |met: bool, conditions: Vec<(String, bool, bool, String, i32)>| {
            let properties = BTreeMap::from([
                ("ConditionResult".to_owned(), Variant::from(met)),
                ("ConditionTimestamp".to_owned(), Variant::from(1_u64)),
                ("Conditions".to_owned(), Variant::from(conditions)),
            ]);
            unmet_conditions(&properties).join(" ")
        };
        let exists = condition("ConditionPathExists", false, true, "/x", -1);
        let any = condition("ConditionHost", true, false, "a", -1);
        let met = condition("ConditionUser", false, false, "root", 1);
        assert_eq!(unmet(false, vec![any.clone(), exists.clone(), met.clone()]), "ConditionPathExists=!/x");
        assert_eq!(unmet(false, vec![any.clone(), met]), "ConditionHost=a");
        assert_eq!(unmet(true, vec![any, exists]), "");
        let forgotten = ["a", "b"].map(|name| condition("ConditionHost", false, false, name, 0)).to_vec();
        assert_eq!(unmet(false, forgotten.clone()), "one of ConditionHost=a, ConditionHost=b");
        assert_eq!(unmet(false, forgotten[..1].to_vec()), "ConditionHost=a");
    }
}
